package network

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/node/controller/network/iface"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/address"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/vpn"
)

// Position is where this machine stands among its networks: which addresses are its own, and which lead to no node, for
// they are the mesh's, of pods and services, or somebody's for the time being.
type Position struct {
	Config *config.Config
	// Wanted is the policy by this node's own configuration, which all machines share.
	Wanted roles.Policy
	// Own is what this node last said of itself, Decided what is known of the site's decisions.
	Own     func() site.Facts
	Decided func() roles.State
	// Peers are what connected nodes say of themselves.
	Peers func() []site.Facts
	// Home is the address that Kubernetes knows this node by; the zero one before there is one.
	Home func() (netip.Addr, error)
	// Bootstrap are the addresses of others that the token names.
	Bootstrap func() []string
	Port      int // of WireGuard

	links links
}

// Cards are the network cards of this machine.
func (p *Position) Cards() Cards {
	return Cards{LAN: p.Config.P2P.LAN, Virtual: p.virtual, links: &p.links}
}

// Moved tells that the machine's addresses are others from now on.
func (p *Position) Moved() { p.links.forget() }

// virtual tells the address that the masters hold in turn. It is on this node's links for a time only, so nobody may take
// it for this node's own. The one of the configuration counts as well: the site may have chosen another just now.
func (p *Position) virtual(address netip.Addr) bool {
	return address.IsValid() && (address == p.Config.KubeVIP.EIP || address == p.Decided().Policy.VIP)
}

// CarriesVIP tells whether this node has a link for the virtual address that the masters hold in turn, or will.
func (p *Position) CarriesVIP() bool {
	address := cmp.Or(p.Decided().Policy.VIP, p.Config.KubeVIP.EIP)
	if !address.IsValid() {
		return false
	}
	_, err := iface.Live(p.Config.KubeVIP.Interface, address)
	return err == nil
}

// Hidden are the addresses at which no node is, and which others are not told. Those of pods lead over the mesh, too,
// into it. What a person named is tried all the same, but for the mesh's own: the control plane would run in itself.
func (p *Position) Hidden(address netip.Addr, named bool) bool {
	switch {
	case p.Decided().Policy.Range.Contains(address):
		return true
	case named:
		return false
	}
	return p.virtual(address) || p.onOtherCard(address) || p.policy().IsKubernetesAddr(address) && !p.onLAN(address)
}

// policy is the site's, or before there is one what this node wants it to be.
func (p *Position) policy() roles.Policy {
	if policy := p.Decided().Policy; policy.Range.IsValid() {
		return policy
	}
	return p.Wanted
}

// Near tells whether an address is on a LAN of this machine's, and not on the mesh, which leads everywhere.
func (p *Position) Near(address netip.Addr) bool {
	return p.onLAN(address) && !p.Decided().Policy.Range.Contains(address)
}

func (p *Position) onLAN(address netip.Addr) bool {
	return slices.ContainsFunc(p.Own().LANs, func(lan netip.Prefix) bool { return lan.Contains(address) })
}

// onOtherCard tells the networks of those of this machine's cards that p2p.lan leaves out. Nobody is reached there,
// whatever others say: it may be a network that every machine has for itself.
func (p *Position) onOtherCard(address netip.Addr) bool {
	if len(p.Config.P2P.LAN) == 0 {
		return false
	}
	own := p.Own()
	return slices.ContainsFunc(own.LANs, func(lan netip.Prefix) bool {
		return lan.Contains(address) &&
			!slices.ContainsFunc(own.VPN.Candidates, func(c netip.AddrPort) bool { return lan.Contains(c.Addr()) })
	})
}

// Tell puts into this node's facts where others reach it, and what of its networks those of the site must not hide.
func (p *Position) Tell(f *site.Facts) error {
	all, err := p.Cards().All()
	if err != nil {
		return err
	}
	own := p.Cards().Own(all)
	f.VPN.Candidates, f.VPN.Underlay = vpn.Candidates(own, p.Port), p.Underlay(own)
	f.HasVIPInterface, f.ExtraAddrs = p.CarriesVIP(), p.Beside(all, own)
	for _, lan := range all {
		f.LANs = append(f.LANs, lan.Masked())
	}
	return nil
}

// FindNetworkConflict says that K3s would take a network for itself, or has, in which this node has an address or reaches somebody.
func (p *Position) CutOff() string {
	address, flag, network := p.policy().FindNetworkConflict(p.Own().Addresses())
	if flag == "" {
		return ""
	}
	return fmt.Sprintf("%s, which this node has or is to reach, is in %s, and K3s takes that network for itself (%s): give the machine another address; "+
		"a site keeps the %s in k3s.args with which it was founded", address, network, flag, flag)
}

// LANAddress is where Kubernetes finds this node off the mesh: the address that it is known by while the node has it,
// so that another uplink changes nothing, else the first on its own links. Etcd knows a master by the one that it
// joined with, and K3s refuses to start under another (history S19). The link with it is "" while that is down.
func (p *Position) LANAddress() (address netip.Addr, link string, err error) {
	home, err := p.Home()
	if err != nil {
		return address, "", err
	}
	all, err := p.Cards().All()
	if err != nil {
		return address, "", err
	}
	if address, err = Choose(p.Cards().Own(all), home, p.alsoOthers); err != nil {
		return address, "", err
	}
	return address, LinkWith(address), nil
}

// Underlay is, of this node's own addresses, the one that others are told for Kubernetes off the mesh. That of a master
// which has moved is still the one that etcd lists.
func (p *Position) Underlay(own []netip.Prefix) netip.Addr {
	home, err := p.Home()
	if err != nil {
		return netip.Addr{} // K3s's controller says so
	}
	if home.IsValid() && !p.Config.UsesMesh() {
		return home
	}
	address, _ := Choose(own, home, p.alsoOthers) // none while no link is up
	return address
}

// KnownAmong is Underlay for all of this machine's addresses.
func (p *Position) KnownAmong(all []netip.Prefix) netip.Addr { return p.Underlay(p.Cards().Own(all)) }

// alsoOthers tells an address that a node which is connected now says to have, too: behind VirtualBox's NAT every
// machine is 10.0.2.15.
func (p *Position) alsoOthers(address netip.Addr) bool {
	return slices.ContainsFunc(p.Peers(), func(f site.Facts) bool {
		return slices.ContainsFunc(f.VPN.Candidates, func(c netip.AddrPort) bool { return c.Addr() == address })
	})
}

// Beside are the addresses beside this node's own that the site's networks must not hide: those of its other cards, and
// what its configuration names: where to look for others, a proxy, a datastore.
func (p *Position) Beside(all, own []netip.Prefix) []netip.Addr {
	var more []netip.Addr
	for _, prefix := range all {
		if !slices.Contains(own, prefix) {
			more = append(more, prefix.Addr())
		}
	}
	asked := p.Config.ExternalAddrs()
	for _, at := range slices.Concat(p.Config.P2P.Bootstrap, p.Bootstrap()) {
		asked = append(asked, address.BootstrapIP(at))
	}
	for _, ip := range asked {
		if ip.IsValid() && !ip.IsLoopback() && !slices.Contains(more, ip) {
			more = append(more, ip)
		}
	}
	return more
}
