package network

import (
	"cmp"
	"net/netip"
	"slices"
	"sync/atomic"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/node/controller/kubernetes"
	"github.com/muster-edge/muster/node/controller/network/iface"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/address"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/vpn"
)

// LocalAddresses is where this machine stands among its networks: which addresses are its own, and which lead to no node, for
// they are the mesh's, of pods and services, or somebody's for the time being.
type LocalAddresses struct {
	Config *config.Config
	// LocalPolicy is the policy by this node's own configuration, which all machines share.
	LocalPolicy roles.Policy
	Site        interface{ LedgerState() roles.State }
	Facts       FactSource
	// Host holds nil until the control plane has started.
	Host   *atomic.Pointer[p2p.Host]
	Tokens *TokenStore
	// DataMarkerPath is the file that has the address by which Kubernetes knows this node.
	DataMarkerPath string
	Port           int // of WireGuard

	cache addressCache
}

// FactSource supplies the facts of this node and its peers; *site.FactCache implements it.
type FactSource interface {
	Own() site.Facts
	Get(peer.ID) (site.Facts, bool)
}

// Interfaces returns the machine's network interfaces.
func (l *LocalAddresses) Interfaces() Interfaces {
	return Interfaces{LAN: l.Config.P2P.LAN, local: l}
}

// Invalidate tells that the machine's addresses are others from now on.
func (l *LocalAddresses) Invalidate() { l.cache.invalidate() }

// isVIP tells the address that the masters hold in turn. It is on this node's links for a time only, so nobody may take
// it for this node's own. The one of the configuration counts as well: the site may have chosen another just now.
func (l *LocalAddresses) isVIP(address netip.Addr) bool {
	return address.IsValid() && (address == l.Config.KubeVIP.EIP || address == l.Site.LedgerState().Policy.VIP)
}

// CanHoldVIP tells whether this node has a link for the virtual address that the masters hold in turn, or will.
func (l *LocalAddresses) CanHoldVIP() bool {
	address := cmp.Or(l.Site.LedgerState().Policy.VIP, l.Config.KubeVIP.EIP)
	if !address.IsValid() {
		return false
	}
	_, err := iface.FindLiveLink(l.Config.KubeVIP.Interface, address)
	return err == nil
}

// IsExcluded are the addresses at which no node is, and which others are not told. Those of pods lead over the mesh, too,
// into it. What a person named is tried all the same, but for the mesh's own: the control plane would run in itself.
func (l *LocalAddresses) IsExcluded(address netip.Addr, explicit bool) bool {
	switch {
	case l.Site.LedgerState().Policy.Range.Contains(address):
		return true
	case explicit:
		return false
	}
	isPodOrService := l.policy().IsKubernetesAddr(address) && !l.onLAN(address)
	return isPodOrService || l.isVIP(address) || l.onExcludedInterface(address)
}

// policy is the site's, or before there is one what this node wants it to be.
func (l *LocalAddresses) policy() roles.Policy {
	if policy := l.Site.LedgerState().Policy; policy.Range.IsValid() {
		return policy
	}
	return l.LocalPolicy
}

// IsLocal tells whether an address is on a LAN of this machine's, and not on the mesh, which leads everywhere.
func (l *LocalAddresses) IsLocal(address netip.Addr) bool {
	return l.onLAN(address) && !l.Site.LedgerState().Policy.Range.Contains(address)
}

func (l *LocalAddresses) onLAN(address netip.Addr) bool {
	return slices.ContainsFunc(l.Facts.Own().LANs, func(lan netip.Prefix) bool { return lan.Contains(address) })
}

// onExcludedInterface tells the networks of those of this machine's cards that p2p.lan leaves out. Nobody is reached there,
// whatever others say: it may be a network that every machine has for itself.
func (l *LocalAddresses) onExcludedInterface(address netip.Addr) bool {
	if len(l.Config.P2P.LAN) == 0 {
		return false
	}
	own := l.Facts.Own()
	return slices.ContainsFunc(own.LANs, func(lan netip.Prefix) bool {
		return lan.Contains(address) &&
			!slices.ContainsFunc(own.VPN.Candidates, func(c netip.AddrPort) bool { return lan.Contains(c.Addr()) })
	})
}

// ReportFacts puts into this node's facts where others reach it, and what of its networks those of the site must not hide.
func (l *LocalAddresses) ReportFacts(f *site.Facts) error {
	all, err := l.Interfaces().All()
	if err != nil {
		return err
	}
	own := l.Interfaces().Selected(all)
	f.VPN.Candidates, f.VPN.Underlay = vpn.Candidates(own, l.Port), l.Underlay(own)
	f.HasVIPInterface, f.ExtraAddrs = l.CanHoldVIP(), l.ExtraAddresses(all, own)
	for _, lan := range all {
		f.LANs = append(f.LANs, lan.Masked())
	}
	return nil
}

// RangeConflict returns a condition if the pod or service range contains an address that this node has or must reach.
func (l *LocalAddresses) RangeConflict() condition.Condition {
	address, flag, network := l.policy().FindNetworkConflict(l.Facts.Own().Addresses())
	if flag == "" {
		return condition.Condition{}
	}
	return condition.KubernetesRangeConflict.New("address", address, "range", network, "flag", flag)
}

// LANAddress is where Kubernetes finds this node off the mesh: the address that it is known by while the node has it,
// so that another uplink changes nothing, else the first on its own links. Etcd knows a master by the one that it
// joined with, and K3s refuses to start under another (history S19). The link with it is "" while that is down.
func (l *LocalAddresses) LANAddress() (address netip.Addr, link string, err error) {
	marker, err := kubernetes.ReadDataMarker(l.DataMarkerPath)
	if err != nil {
		return address, "", err
	}
	all, err := l.Interfaces().All()
	if err != nil {
		return address, "", err
	}
	address, err = ChooseLANAddress(l.Interfaces().Selected(all), marker.Address, l.isClaimedByPeer)
	if err != nil {
		return address, "", err
	}
	return address, LinkWith(address), nil
}

// Underlay is, of this node's own addresses, the one that others are told for Kubernetes off the mesh. That of a master
// which has moved is still the one that etcd lists.
func (l *LocalAddresses) Underlay(own []netip.Prefix) netip.Addr {
	marker, err := kubernetes.ReadDataMarker(l.DataMarkerPath)
	if err != nil {
		return netip.Addr{} // K3s's controller says so
	}
	if marker.Address.IsValid() && !l.Config.UsesMesh() {
		return marker.Address
	}
	address, _ := ChooseLANAddress(own, marker.Address, l.isClaimedByPeer) // none while no link is up
	return address
}

// isClaimedByPeer reports whether a connected peer also has the address. Behind VirtualBox's NAT, every machine is
// 10.0.2.15.
func (l *LocalAddresses) isClaimedByPeer(address netip.Addr) bool {
	host := l.Host.Load()
	return host != nil && slices.ContainsFunc(host.Peers(), func(p p2p.Peer) bool {
		f, known := l.Facts.Get(p.ID)
		return known && slices.ContainsFunc(f.VPN.Candidates, func(c netip.AddrPort) bool { return c.Addr() == address })
	})
}

// ExtraAddresses are the addresses beside this node's own that the site's networks must not hide: those of its other cards, and
// what its configuration names: where to look for others, a proxy, a datastore.
func (l *LocalAddresses) ExtraAddresses(all, own []netip.Prefix) []netip.Addr {
	var extra []netip.Addr
	for _, prefix := range all {
		if !slices.Contains(own, prefix) {
			extra = append(extra, prefix.Addr())
		}
	}
	servers := l.Config.ExternalAddrs()
	for _, at := range slices.Concat(l.Config.P2P.Bootstrap, l.Tokens.Networks().Current.Bootstrap()) {
		servers = append(servers, address.BootstrapIP(at))
	}
	for _, ip := range servers {
		if ip.IsValid() && !ip.IsLoopback() && !slices.Contains(extra, ip) {
			extra = append(extra, ip)
		}
	}
	return extra
}
