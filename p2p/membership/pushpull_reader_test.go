package membership

import (
	"bytes"
	"io"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
)

// pushPullHeader mirrors memberlist's type.
type pushPullHeader struct {
	Nodes, UserStateLen int
	Join                bool
}

// memberlistMessage encodes a message as memberlist does.
func memberlistMessage(t testing.TB, kind byte, v any) []byte {
	b := bytes.NewBuffer([]byte{kind})
	require.NoError(t, codec.NewEncoder(b, &codec.MsgpackHandle{}).Encode(v))
	return b.Bytes()
}

// pushPullMessage returns a push/pull that is truncated after its header.
func pushPullMessage(t testing.TB, nodes, state int) []byte {
	return append(memberlistMessage(t, typePushPull, pushPullHeader{nodes, state, true}),
		make([]byte, pushPullHeadSize)...)[:pushPullHeadSize]
}

// allocated returns a function that reports the bytes allocated since this call.
func allocated() func() int {
	var before, now runtime.MemStats
	runtime.ReadMemStats(&before)
	return func() int {
		runtime.ReadMemStats(&now)
		return int(now.TotalAlloc - before.TotalAlloc)
	}
}

// Unprotected, memberlist allocates 117 MB for each of these before it notices the truncation.
func TestPushPull_RejectsOversizedHeader(t *testing.T) {
	const comparisons = 12
	million := pushPullMessage(t, 1<<20, 20<<20)
	t.Run("asked", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			tc := newTestCluster(t, 1)
			defer tc.close()
			tc.start(0, "site")
			attacker := tc.lan.attach(identitytest.FromSeed(t, 99).ID())
			since := allocated()
			for range comparisons {
				s, err := attacker.Open(t.Context(), tc.ids[0].ID(), "/muster/gossip-compare/1/site")
				require.NoError(t, err)
				_, err = s.Write(million)
				require.NoError(t, err)
				_, err = s.Read(make([]byte, 1))
				require.ErrorIs(t, err, io.EOF)
			}
			t.Logf("%d push/pulls cost %d bytes", comparisons, since())
			require.Less(t, since(), 4<<20)
		})
	})
	t.Run("answered", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			tc := newTestCluster(t, 1)
			defer tc.close()
			var reachable atomic.Int64
			attacker := tc.lan.attach(identitytest.FromSeed(t, 99).ID())
			attacker.Handle("/muster/gossip-compare/1/site", p2p.AccessMember, func(s network.Stream) {
				_, _ = s.Read(make([]byte, 64<<10)) // the node sends its state in one write
				_, _ = s.Write(million)
				_ = s.Close()
				reachable.Add(1)
			})
			since := allocated()
			tc.start(0, "site")
			time.Sleep(time.Minute) // the node keeps retrying
			synctest.Wait()
			t.Logf("%d responses cost %d bytes", reachable.Load(), since())
			require.NotZero(t, reachable.Load())
			require.Less(t, since(), 16<<20)
		})
	})
}

func FuzzPushPullReader(f *testing.F) {
	f.Add(pushPullMessage(f, 3, 100))
	f.Add(pushPullMessage(f, 1<<20, 0))
	f.Add(append([]byte{9}, make([]byte, pushPullHeadSize)...)) // compressed
	// The header is an array, and its Join is a string.
	f.Add(append([]byte{typePushPull, 0x93, 1, 0, 0xa1, 'x'}, make([]byte, pushPullHeadSize)...))
	f.Fuzz(func(t *testing.T, raw []byte) {
		r, err := newPushPullReader(bytes.NewReader(raw))
		if err != nil {
			return
		}
		kind := make([]byte, 1)
		_, err = io.ReadFull(r, kind)
		require.NoError(t, err)
		require.EqualValues(t, typePushPull, kind[0])
		var header pushPullHeader // as memberlist reads it
		require.NoError(t, codec.NewDecoder(r, &codec.MsgpackHandle{}).Decode(&header))
		require.LessOrEqual(t, header.Nodes, maxPushPullNodes)
		require.LessOrEqual(t, header.UserStateLen, maxDigestSize)
	})
}
