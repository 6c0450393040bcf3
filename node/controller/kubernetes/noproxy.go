package kubernetes

import (
	"net/netip"
	"slices"

	"github.com/muster-edge/muster/node/site"
)

// Limits on what workers add to NO_PROXY. Their facts are unverified, and an intruder may have many workers.
const (
	maxWorkerLANs     = 64
	minWorkerLAN4Bits = 16 // IPv4 prefix length
	minWorkerLAN6Bits = 48 // IPv6 prefix length
)

// noProxyLANs returns the networks in which Kubernetes reaches the members off the mesh, for NO_PROXY. The networks of this
// node and of the masters are taken as reported. Other members add one narrow network each, in the order in which
// they joined, because an API server connects to every kubelet.
func noProxyLANs(s *site.Snapshot) []netip.Prefix {
	var trusted, workers []netip.Prefix
	for _, member := range s.State.ActiveMembers() {
		f, _ := s.Facts(member.ID)
		lan, found := underlayLAN(f)
		switch {
		case !found:
		case member.ID == s.Self || s.State.Roles[member.ID].IsMaster():
			trusted = append(trusted, lan)
		default:
			workers = append(workers, narrowPrefix(lan, f.VPN.Underlay))
		}
	}
	all := trusted
	for _, lan := range workers {
		covers := func(known netip.Prefix) bool { return known.Bits() <= lan.Bits() && known.Contains(lan.Addr()) }
		if len(all) < len(trusted)+maxWorkerLANs && !slices.ContainsFunc(all, covers) {
			all = append(all, lan)
		}
	}
	return all
}

// underlayLAN returns the most specific of a node's networks that contains its Kubernetes address.
func underlayLAN(f site.Facts) (netip.Prefix, bool) {
	var best netip.Prefix
	for _, lan := range f.LANs {
		if lan.Contains(f.VPN.Underlay) && lan.Bits() > best.Bits() {
			best = lan.Masked()
		}
	}
	return best, best.IsValid()
}

// narrowPrefix returns the part of lan around address that a worker may add.
func narrowPrefix(lan netip.Prefix, address netip.Addr) netip.Prefix {
	minBits := minWorkerLAN6Bits
	if address.Is4() {
		minBits = minWorkerLAN4Bits
	}
	return netip.PrefixFrom(address, max(lan.Bits(), minBits)).Masked()
}
