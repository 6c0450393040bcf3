package vpn

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

// observationTTL is how long an observation counts. What a router shows is looked at
// each natKeepaliveInterval; a peer that is gone speaks of the router's mapping of then.
const observationTTL = 4 * natKeepaliveInterval

// observedEndpoints are where peers see this node, but for its own addresses: what a router in between has mapped.
type observedEndpoints struct {
	byPeer     map[wgtypes.Key]observation
	local      []netip.Prefix
	localKnown bool // local was read
}

// observation is where a peer saw this node last.
type observation struct {
	endpoint netip.AddrPort
	seenAt   time.Time
}

// setLocal replaces this node's own addresses, and tells whether they are others than before.
func (s *observedEndpoints) setLocal(local []netip.Prefix) (moved bool) {
	moved = s.localKnown && !slices.Equal(s.local, local)
	s.local, s.localKnown = local, true
	return moved
}

// record takes what a peer says, and tells whether that is news.
func (s *observedEndpoints) record(peer wgtypes.Key, endpoint netip.AddrPort, now time.Time) (changed bool) {
	prev, had := s.byPeer[peer]
	own := slices.ContainsFunc(s.local, func(l netip.Prefix) bool { return l.Addr() == endpoint.Addr() })
	if own || !isSpecified(endpoint) {
		delete(s.byPeer, peer)
		return had
	}
	s.byPeer[peer] = observation{endpoint, now}
	return !had || prev.endpoint != endpoint
}

// expire tells whether anything was too old.
func (s *observedEndpoints) expire(now time.Time) bool {
	known := len(s.byPeer)
	maps.DeleteFunc(s.byPeer, func(_ wgtypes.Key, o observation) bool { return now.Sub(o.seenAt) > observationTTL })
	return len(s.byPeer) < known
}

// majority returns of each address the port that most peers have seen. A router that maps
// differently for everybody gives nothing that anybody else could use, and one peer that
// lies changes nothing among three.
func (s *observedEndpoints) majority() []netip.AddrPort {
	peers, count := map[netip.Addr]int{}, map[netip.AddrPort]int{}
	for _, o := range s.byPeer {
		peers[o.endpoint.Addr()]++
		count[o.endpoint]++
	}
	var all []netip.AddrPort
	for endpoint, n := range count {
		if 2*n > peers[endpoint.Addr()] {
			all = append(all, endpoint)
		}
	}
	slices.SortFunc(all, netip.AddrPort.Compare)
	return all
}

// needsKeepalive tells whether something between here and a peer's endpoint forgets a silent connection.
func (s *observedEndpoints) needsKeepalive(peer Peer, path Path, endpoint netip.AddrPort) bool {
	if _, mapped := s.byPeer[peer.PublicKey]; mapped {
		return true // by a router on this side
	}
	if path != PathDirect {
		return false
	}
	// An endpoint that the peer does not have itself is one that its router made. A firewall shows itself to nobody,
	// and may be on every way that leaves this node's own networks.
	translated := len(peer.LocalEndpoints) > 0 && !slices.Contains(peer.LocalEndpoints, endpoint)
	return translated || !isOnLink(endpoint, s.local)
}
