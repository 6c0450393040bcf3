package p2p

import (
	"context"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/p2p/protocol/circuitv2/client"

	"github.com/muster-edge/muster/internal/backoff"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/p2p/address"
)

const reserveTimeout = 10 * time.Second

var reserveBackoff = backoff.Policy{Min: 30 * time.Second, Max: 15 * time.Minute}

// ReserveRelay requests a relay reservation from the peer of a direct connection; without one, the peer relays no
// connections to this node. Every node does so on every connection. A peer that is blocked by NAT, a firewall or a
// missing route can then reach it through any common neighbour.
func (ps *Paths) ReserveRelay(ctx context.Context, conn network.Conn) {
	if address.IsCircuit(conn.RemoteMultiaddr()) {
		return
	}
	if _, requested := ps.reserving.LoadOrStore(conn.ID(), true); requested {
		return // a peer is identified again whenever it pushes an update
	}
	if conn.IsClosed() { // it may have closed before the entry existed
		ps.reserving.Delete(conn.ID())
	}
	for attempt := 1; !conn.IsClosed(); attempt++ {
		reqCtx, cancel := context.WithTimeout(network.WithNoDial(ctx, "relay reservations must not dial"),
			reserveTimeout)
		_, err := client.Reserve(reqCtx, ps.host.inner, peer.AddrInfo{ID: conn.RemotePeer()})
		cancel()
		if err == nil {
			return // the reservation lasts as long as the connection
		}
		ps.host.log.Debug("failed to reserve relay slot", "peer", conn.RemotePeer().String(), "error", err)
		if process.Sleep(ctx, reserveBackoff.Delay(attempt)) != nil {
			return
		}
	}
}
