package relay_test

import (
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/relay/relaytest"
)

// A laptop's parallel connections used to evict each other once the listener was full.
func TestRelay_ServesParallelCommandsWhileOutsidersHoldEverySlot(t *testing.T) {
	t.Parallel()
	r, anna := relaytest.Start(t), relay.Client{Key: newKey(t)}
	for i := range 2100 {
		outsider := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 1, byte(i/200), byte(1+i%200))}}
		conn, err := outsider.Dial("tcp", r.Listen)
		require.NoError(t, err)
		defer conn.Close()
	}
	list(t, anna.Key, r)    // the relay has accepted them all
	time.Sleep(time.Second) // at 100 connections a second, the oldest would be ten seconds old
	var commands errgroup.Group
	for range 32 {
		commands.Go(func() error {
			_, err := anna.List(t.Context(), r.Spec.String())
			return err
		})
	}
	require.NoError(t, commands.Wait())
}
