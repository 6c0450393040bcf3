package membership

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/wire"
)

// suspects reports whether node i suspects node j.
func (tc *testCluster) suspects(i, j int) bool {
	isSuspect := func(m Member) bool { return m.ID == tc.ids[j].ID() && m.Suspected }
	return slices.ContainsFunc(tc.nodes[i].Members(), isSuspect)
}

func TestMembership_ReportsSuspicionBeforeVerdict(t *testing.T) {
	for _, size := range []int{2, 4, 10} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tc := newTestCluster(t, size)
				defer tc.close()
				tc.startAll()
				time.Sleep(10 * time.Second)
				changed := tc.nodes[0].Changed()
				tc.kill(1)
				<-changed
				require.True(t, tc.suspects(0, 1))
				require.Len(t, tc.nodes[0].Alive(), size)
				tc.requireSeen(time.Minute, size-1)
				require.False(t, tc.suspects(0, 1))
			})
		})
	}
}

func TestMembership_EndsForgedSuspicion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 3)
		defer tc.close()
		tc.startAll()
		s, err := tc.nodes[2].cfg.Host.Open(t.Context(), tc.ids[0].ID(), "/muster/gossip/1/site")
		require.NoError(t, err)
		var sent wire.DeltaCodec
		forged := deadMessage(tc.ids[1].ID(), tc.ids[2].ID(), 100)
		forged[0] = typeSuspect // the fields are the same
		accuse := func() {
			_, err := s.Write(sent.Encode(nil, forged))
			require.NoError(t, err)
			time.Sleep(3 * time.Second)
			require.False(t, tc.suspects(0, 1))
		}

		changed := tc.nodes[0].Changed()
		accuse()
		<-changed // the suspicion was accepted, and then refuted

		changed = tc.nodes[0].Changed()
		accuse()
		select {
		case <-changed:
			t.Fatal("a replayed suspicion had an effect")
		default:
		}
	})
}
