package network

import (
	"context"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/node/controller/kubernetes"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/address"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/vpn"
)

// LocalAddresses classifies addresses for this machine: which are its own, and which identify no node because they
// belong to the mesh, to pods and services, or to the virtual IP.
type LocalAddresses struct {
	Config *config.Config
	// LocalPolicy is the policy in this node's own configuration, which all machines share.
	LocalPolicy roles.Policy
	Site        interface{ LedgerState() roles.State }
	Facts       FactSource
	// Host holds nil until the control plane has started.
	Host   *atomic.Pointer[p2p.Host]
	Tokens *TokenStore
	// DataMarkerPath is the file that records this node's Kubernetes address.
	DataMarkerPath string
	Port           int // WireGuard's port

	cache        addressCache
	dependencies dependencyCache
	siteLinks    siteLinks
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

// Invalidate discards the cached addresses after they have changed.
func (l *LocalAddresses) Invalidate() { l.cache.invalidate() }

// isVIP reports whether address is the virtual IP, which is only temporarily on this node and must not be mistaken for
// its own. The configured VIP also matches, because the site may have just changed it.
func (l *LocalAddresses) isVIP(address netip.Addr) bool {
	return address.IsValid() && (address == l.Config.KubeVIP.EIP || address == l.Site.LedgerState().Policy.VIP)
}

// IsExcluded reports whether address must be neither advertised nor dialled. Pod addresses are excluded because they
// are routed over the mesh itself. An explicitly configured address is excluded only if it is a mesh address, over
// which the control plane would tunnel through itself.
func (l *LocalAddresses) IsExcluded(address netip.Addr, explicit bool) bool {
	switch {
	case l.isMeshAddress(address):
		return true
	case explicit:
		return false
	}
	isPodOrService := l.policy().IsKubernetesAddr(address) && !l.onLAN(address)
	// If a DHCP server gives the virtual IP to this node, it is the node's only way into the site.
	isVIP := l.isVIP(address) && !slices.Contains(l.Facts.Own().LANAddresses(), address)
	return isPodOrService || isVIP || l.onExcludedInterface(address)
}

// LANAddrs returns this machine's addresses on the interfaces that p2p.lan selects. It omits the interfaces of pods and
// overlays.
func (l *LocalAddresses) LANAddrs() (addrs []netip.Addr) {
	all, _ := l.Interfaces().All() // the node's facts report the error
	for _, p := range l.Interfaces().Selected(all) {
		if !l.IsExcluded(p.Addr(), false) {
			addrs = append(addrs, p.Addr())
		}
	}
	return addrs
}

// isMeshAddress reports whether address is routed to the mesh.
func (l *LocalAddresses) isMeshAddress(address netip.Addr) bool {
	_, found := l.Site.LedgerState().AddressOwner(address)
	return found
}

// policy returns the site's policy, or the local one before there is a site.
func (l *LocalAddresses) policy() roles.Policy {
	if policy := l.Site.LedgerState().Policy; policy.Range.IsValid() {
		return policy
	}
	return l.LocalPolicy
}

// IsLocal reports whether address is on one of this machine's LANs, and not on the mesh, which may span WANs.
func (l *LocalAddresses) IsLocal(address netip.Addr) bool {
	return l.onLAN(address) && !l.isMeshAddress(address)
}

func (l *LocalAddresses) onLAN(address netip.Addr) bool {
	return slices.ContainsFunc(l.Facts.Own().LANs, func(lan netip.Prefix) bool { return lan.Contains(address) })
}

// onExcludedInterface reports whether address is in the network of an interface that p2p.lan excludes. Peers are never
// dialled there, whatever they advertise, because each machine may have its own private network with that range.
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

// ReportFacts adds this node's endpoints to its facts, and the networks and addresses that the site's ranges must not
// overlap.
func (l *LocalAddresses) ReportFacts(ctx context.Context, f *site.Facts) error {
	all, err := l.Interfaces().All()
	if err != nil {
		return err
	}
	l.CheckLink() // notes the site's links while they have their addresses
	own := l.Interfaces().Selected(all)
	f.VPN.Candidates, f.VPN.Underlay = vpn.Candidates(own, l.Port), l.Underlay(own)
	for _, lan := range all {
		f.LANs = append(f.LANs, lan.Masked())
	}
	host, err := l.dependencies.read(time.Now(), all)
	if err != nil {
		return err
	}
	servers := slices.Concat(host.servers, l.Config.ExternalAddrs())
	for _, at := range slices.Concat(l.Config.P2P.Bootstrap, l.Tokens.Networks().Current.Bootstrap()) {
		servers = append(servers, address.BootstrapIP(at))
	}
	f.ExtraAddrs = l.extraAddresses(all, own, servers)
	if hasSite := l.Site.LedgerState().Policy.Range.IsValid(); !hasSite {
		named := l.dependencies.resolve(ctx, time.Now(), l.Config.ExternalHosts())
		f.Routes = foundingRoutes(l.LocalPolicy, host.routes, append(l.Config.MentionedAddrs(), named...))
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

// LANAddress returns this node's Kubernetes address when Kubernetes does not use the mesh, and the name of its link,
// which is "" while the link is down. It prefers the recorded address while the node still has it, so that adding an
// uplink changes nothing, and otherwise takes the first local address. Etcd identifies a master by the address with
// which it joined, and K3s refuses to start with another.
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

// Underlay returns the address that this node advertises for Kubernetes off the mesh. A master whose address has
// changed still advertises the one that etcd lists.
func (l *LocalAddresses) Underlay(own []netip.Prefix) netip.Addr {
	marker, err := kubernetes.ReadDataMarker(l.DataMarkerPath)
	if err != nil {
		return netip.Addr{} // the K3s controller reports the error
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

// extraAddresses returns the other addresses that the site's ranges must not contain: those of unselected interfaces,
// and those of the servers that this machine depends on.
func (l *LocalAddresses) extraAddresses(all, own []netip.Prefix, servers []netip.Addr) []netip.Addr {
	var extra []netip.Addr
	for _, prefix := range all {
		if !slices.Contains(own, prefix) {
			extra = append(extra, prefix.Addr())
		}
	}
	// Some administrators make the cluster's DNS service a resolver of the host.
	clusterDNS, _ := roles.AddressAt(l.policy().KubernetesNetworks()[1], clusterDNSNumber)
	for _, ip := range servers {
		isExternal := ip.IsValid() && !ip.IsLoopback() && ip != clusterDNS
		if isExternal && !slices.Contains(extra, ip) {
			extra = append(extra, ip)
		}
	}
	return extra
}
