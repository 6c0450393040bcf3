package p2p

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/p2p/net/swarm"
	"github.com/multiformats/go-multiaddr"

	"github.com/muster-edge/muster/p2p/address"
)

// minTCPDelay is QUIC's minimum head start over TCP. Connections last for weeks, and an idle one costs about three
// times the bytes over TCP (keepalives, and a separate ACK per message). Where UDP is blocked, the delay is paid once.
// go-libp2p's default of 30 ms on a LAN is shorter than a handshake on a machine that has just booted.
const minTCPDelay = 2 * time.Second

// maxTCPDelay leaves time within DialTimeout for TCP and, after the same delay again, for a relay.
const maxTCPDelay = 5 * time.Second

// dialRanker ranks addresses like go-libp2p, but delays TCP and relays if there is a QUIC address. The delay grows with
// the duration of recent handshakes; otherwise TCP would usually win on a busy machine.
type dialRanker struct {
	meanHandshake atomic.Int64 // moving average of QUIC handshakes, in ns
}

func (r *dialRanker) observe(elapsed time.Duration) {
	r.meanHandshake.Store((r.meanHandshake.Load() + int64(elapsed)) / 2)
}

// tcpDelay returns three times the mean handshake duration, clamped to [minTCPDelay, maxTCPDelay]. Few QUIC handshakes
// take longer than that.
func (r *dialRanker) tcpDelay() time.Duration {
	return min(max(3*time.Duration(r.meanHandshake.Load()), minTCPDelay), maxTCPDelay)
}

func (r *dialRanker) rank(addrs []multiaddr.Multiaddr) []network.AddrDelay {
	// Calls start at once: a laptop outside the site would otherwise wait for LAN addresses that it cannot reach.
	var calls []network.AddrDelay
	var others []multiaddr.Multiaddr
	for _, addr := range addrs {
		if address.IsCall(addr) {
			calls = append(calls, network.AddrDelay{Addr: addr})
		} else {
			others = append(others, addr)
		}
	}
	return append(calls, r.rankOthers(others)...)
}

func (r *dialRanker) rankOthers(addrs []multiaddr.Multiaddr) []network.AddrDelay {
	ranked := swarm.DefaultDialRanker(addrs)
	if !slices.ContainsFunc(addrs, address.IsQUIC) {
		return ranked
	}
	timeout := r.tcpDelay()
	for i := range ranked {
		switch {
		case address.IsCircuit(ranked[i].Addr):
			ranked[i].Delay += 2 * timeout // relayed traffic loads three nodes: both ends and the relay
		case !address.IsQUIC(ranked[i].Addr):
			ranked[i].Delay += timeout
		}
	}
	return ranked
}
