package p2p

import (
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"
)

func TestHost_LimitsStreamsPerPeerAndProtocol(t *testing.T) {
	for _, transport := range []string{"tcp", "quic-v1"} {
		t.Run(transport, func(t *testing.T) {
			n := testToken(t).Network("a")
			node, flooding, other := newTestHost(t, n), newTestHost(t, n), newTestHost(t, n)
			node.Handle("/test/1", AccessAdmitted, func(s network.Stream) {
				defer func() { _ = s.Reset() }()
				if _, err := s.Write([]byte{1}); err == nil {
					_, _ = s.Read(make([]byte, 2)) // a message that is never completed
					_, _ = s.Read(make([]byte, 2))
				}
			})
			isServed := func(h *testHost) bool {
				s, err := h.Open(testContext(t), node.ID(), "/test/1")
				if err != nil {
					return false
				}
				require.NoError(t, s.SetDeadline(time.Now().Add(testTimeout)))
				_, _ = s.Write([]byte{1})
				_, err = s.Read(make([]byte, 1))
				return err == nil
			}
			require.NoError(t, flooding.Connect(testContext(t), node.infoFor(transport)))
			served := 0
			for range 2 * streamsPerProtocol {
				if isServed(flooding) {
					served++
				}
			}
			require.Equal(t, streamsPerProtocol, served)
			require.NoError(t, other.Connect(testContext(t), node.infoFor(transport)))
			require.True(t, isServed(other))
			flooding.Disconnect(node.ID())
			other.Disconnect(node.ID())
			node.eventually(t, "nobody", func() bool { return len(node.Peers()) == 0 })
		})
	}
}

func TestMessageLimiter_LimitsOnlyLargeMessages(t *testing.T) {
	l := NewMessageLimiter()
	var end func()
	for i := range maxLargeMessages {
		from := "liar" + string(rune('0'+i/maxLargeMessagesPerPeer))
		var err error
		end, err = l.acquire(peer.ID(from), maxSmallMessageSize+1)
		require.NoError(t, err)
	}
	_, err := l.acquire("other", maxSmallMessageSize+1)
	require.ErrorIs(t, err, errTooManyLargeMessages)
	_, err = l.acquire("liar0", maxSmallMessageSize)
	require.NoError(t, err)
	end()
	_, err = l.acquire("liar0", maxSmallMessageSize+1)
	require.ErrorIs(t, err, errTooManyLargeMessages, "the peer is at its limit")
	_, err = l.acquire("other", maxSmallMessageSize+1)
	require.NoError(t, err)
}
