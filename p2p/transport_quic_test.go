package p2p

import (
	"net"
	"testing"

	"github.com/libp2p/go-libp2p/p2p/net/swarm"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/token"
)

// A laptop does not listen, so its first dial opens its socket. TestMain detects one that stays open.
func TestQUIC_OpensNoSocketAfterClose(t *testing.T) {
	node := newTestHost(t, testToken(t).Network("a"))
	addr := node.infoFor("quic-v1").Addrs[0]
	laptop := newTestHost(t, token.Network{})
	quic := laptop.inner.Network().(*swarm.Swarm).TransportForDialing(addr)
	require.NoError(t, laptop.Close())

	_, err := quic.Dial(testContext(t), addr, node.ID())
	require.ErrorIs(t, err, net.ErrClosed)
}
