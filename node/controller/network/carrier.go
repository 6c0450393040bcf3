package network

import (
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/vpn"
)

// CheckLink returns a condition if none of the links that lead to the other nodes has a carrier.
func (l *LocalAddresses) CheckLink() condition.Condition {
	links, err := l.cache.read(time.Now())
	if err != nil {
		return condition.Condition{} // the node's facts report the error
	}
	var peers []netip.Addr
	for _, member := range l.Site.LedgerState().ActiveMembers() {
		if id, err := site.PeerOf(member.ID); err == nil {
			f, _ := l.Facts.Get(id)
			peers = append(peers, f.VPN.Underlay)
		}
	}
	if names := l.siteLinks.down(links, peers); len(names) > 0 {
		return condition.LinkDown.New("interfaces", names)
	}
	return condition.Condition{}
}

// siteLinks remembers the links on whose networks the other nodes are, because a DHCP client removes a link's address
// along with its carrier.
type siteLinks struct {
	mu    sync.Mutex
	names []string
}

// down returns the names of the site's links if none of them has a carrier. Until a peer is known on one of the links,
// any of them may lead to the site. peers may include this node's own address.
func (s *siteLinks) down(links []vpn.Link, peers []netip.Addr) []string {
	var all, withPeers []string
	hasCarrier := map[string]bool{}
	for _, link := range links {
		all = append(all, link.Name)
		hasCarrier[link.Name] = link.HasCarrier
		if slices.ContainsFunc(peers, func(peer netip.Addr) bool { return isNeighbour(link, peer) }) {
			withPeers = append(withPeers, link.Name)
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if len(withPeers) > 0 {
		s.names = withPeers
	}
	names := s.names
	if len(names) == 0 {
		names = all
	}
	if slices.ContainsFunc(names, func(name string) bool { return hasCarrier[name] }) {
		return nil
	}
	return names
}

// isNeighbour reports whether address belongs to another machine on one of a link's networks.
func isNeighbour(link vpn.Link, address netip.Addr) bool {
	isOwn := slices.ContainsFunc(link.Prefixes, func(p netip.Prefix) bool { return p.Addr() == address })
	return !isOwn && slices.ContainsFunc(link.Prefixes, func(p netip.Prefix) bool { return p.Contains(address) })
}
