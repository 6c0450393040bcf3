package vpn

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

// observationTTL is how long an observation is valid. NAT mappings are checked every natKeepaliveInterval, so an older
// observation is from an unreachable peer and may be stale.
const observationTTL = 4 * natKeepaliveInterval

// observedEndpoints tracks this node's NAT mappings: the endpoints at which peers see it, other than its own addresses.
type observedEndpoints struct {
	byPeer     map[wgtypes.Key]observation
	local      []netip.Prefix
	localKnown bool // local has been set
}

// observation is the endpoint at which a peer last saw this node.
type observation struct {
	endpoint netip.AddrPort
	seenAt   time.Time
}

// setLocal replaces this node's own addresses, and reports whether they changed.
func (s *observedEndpoints) setLocal(local []netip.Prefix) (moved bool) {
	moved = s.localKnown && !slices.Equal(s.local, local)
	s.local, s.localKnown = local, true
	return moved
}

// record stores a peer's observation, and reports whether it changed.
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

// expire removes stale observations, and reports whether there were any.
func (s *observedEndpoints) expire(now time.Time) bool {
	known := len(s.byPeer)
	maps.DeleteFunc(s.byPeer, func(_ wgtypes.Key, o observation) bool { return now.Sub(o.seenAt) > observationTTL })
	return len(s.byPeer) < known
}

// majority returns, for each address, the endpoint that a majority of its observers saw. A NAT that maps each
// destination differently yields nothing usable, and one lying peer out of three has no effect.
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

// canIdle reports whether WireGuard will reach a peer without help when the first packet is sent: the device has the
// peer's endpoint on the LAN, and neither end is known to be behind NAT. A path through NAT takes seconds to find.
func (s *observedEndpoints) canIdle(peer Peer, d peerStats) bool {
	if len(peer.Candidates) == 0 || d.endpoint != peer.Candidates[0] {
		return false
	}
	peerHasNAT := slices.ContainsFunc(peer.Candidates, func(c netip.AddrPort) bool {
		return !slices.Contains(peer.LocalEndpoints, c)
	})
	return !peerHasNAT && len(s.byPeer) == 0 && isOnLink(d.endpoint, s.local)
}

// needsKeepalive reports whether a NAT or firewall on the path to endpoint may drop an idle flow.
func (s *observedEndpoints) needsKeepalive(peer Peer, path Path, endpoint netip.AddrPort) bool {
	if _, mapped := s.byPeer[peer.PublicKey]; mapped {
		return true // this node is behind NAT
	}
	if path != PathDirect {
		return false
	}
	// An endpoint that is not one of the peer's own is a NAT mapping. Firewalls are invisible, so assume one on every
	// path that leaves the local networks.
	translated := len(peer.LocalEndpoints) > 0 && !slices.Contains(peer.LocalEndpoints, endpoint)
	return translated || !isOnLink(endpoint, s.local)
}
