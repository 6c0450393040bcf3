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

// minTCPDelay is how long QUIC is tried alone, at least. A connection lasts for weeks, and over TCP an idle one costs
// about three times the bytes (keepalives, and an acknowledgement of its own for every message); where UDP is blocked
// this much is lost once. go-libp2p's own 30 ms on a LAN are less than a handshake takes on a box that has just been
// switched on.
const minTCPDelay = 2 * time.Second

// maxTCPDelay leaves time for TCP, and after as much again for a relay, within DialTimeout.
const maxTCPDelay = 5 * time.Second

// dialRanker ranks addresses as go-libp2p does, and holds TCP and relays back where there is QUIC. On a machine that is
// busy QUIC gets more time, by what its last handshakes took: else TCP is there first on most connections.
type dialRanker struct {
	meanHandshake atomic.Int64 // a mean of the last handshakes over QUIC, in ns
}

func (r *dialRanker) observe(elapsed time.Duration) {
	r.meanHandshake.Store((r.meanHandshake.Load() + int64(elapsed)) / 2)
}

// tcpDelay is three times the mean: few handshakes take longer.
func (r *dialRanker) tcpDelay() time.Duration {
	return min(max(3*time.Duration(r.meanHandshake.Load()), minTCPDelay), maxTCPDelay)
}

func (r *dialRanker) rank(addrs []multiaddr.Multiaddr) []network.AddrDelay {
	ranked := swarm.DefaultDialRanker(addrs)
	if !slices.ContainsFunc(addrs, address.IsQUIC) {
		return ranked
	}
	timeout := r.tcpDelay()
	for i := range ranked {
		switch {
		case address.IsCircuit(ranked[i].Addr):
			ranked[i].Delay += 2 * timeout // what a relay carries is paid for three times: at both ends and in the middle
		case !address.IsQUIC(ranked[i].Addr):
			ranked[i].Delay += timeout
		}
	}
	return ranked
}
