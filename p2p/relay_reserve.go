package p2p

import (
	"context"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/p2p/protocol/circuitv2/client"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/p2p/address"
)

const (
	reserveTimeout = 10 * time.Second

	// The pause doubles between two tries to get a place that was refused.
	minReserveBackoff = 30 * time.Second
	maxReserveBackoff = 15 * time.Minute
)

// ReserveRelay asks the other end of a direct connection for a place, without which a relay
// lets nobody through. Every node does so on every connection: whoever cannot reach it,
// for a router, a firewall or a route that is missing, reaches it through anybody that
// both are connected to.
func (ps *Paths) ReserveRelay(ctx context.Context, conn network.Conn) {
	if address.IsCircuit(conn.RemoteMultiaddr()) {
		return
	}
	if _, busy := ps.reserving.LoadOrStore(conn.ID(), true); busy {
		return // a peer is identified again whenever it has news of itself
	}
	defer ps.reserving.Delete(conn.ID())
	for backoff := minReserveBackoff; !conn.IsClosed(); backoff = min(2*backoff, maxReserveBackoff) {
		reqCtx, cancel := context.WithTimeout(network.WithNoDial(ctx, "a relay that left is asked when it returns"),
			reserveTimeout)
		_, err := client.Reserve(reqCtx, ps.host.inner, peer.AddrInfo{ID: conn.RemotePeer()})
		cancel()
		if err == nil {
			return // the place lasts as long as the connection
		}
		ps.host.log.Debug("reserve a place at a relay", "peer", conn.RemotePeer().String(), "error", err)
		if process.Sleep(ctx, backoff) != nil {
			return
		}
	}
}
