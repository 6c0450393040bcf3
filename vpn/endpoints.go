package vpn

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
)

// Candidates returns the endpoints at which a node with these addresses may be reachable, best first. IPv4 precedes
// IPv6, since a LAN that assigns both routes both. Otherwise the order is preserved.
func Candidates(addresses []netip.Prefix, port int) []netip.AddrPort {
	var v4, v6 []netip.AddrPort
	for _, p := range addresses {
		if p.Addr().Is4() {
			v4 = append(v4, netip.AddrPortFrom(p.Addr(), uint16(port)))
		} else {
			v6 = append(v6, netip.AddrPortFrom(p.Addr(), uint16(port)))
		}
	}
	return append(v4, v6...)
}

// Link is a network interface that is up, other than loopback and overlays.
type Link struct {
	Name       string
	HasCarrier bool
	// Prefixes are the link's addresses with their prefix lengths, without link-local ones.
	Prefixes     []netip.Prefix
	HasLinkLocal bool
}

// LocalLinks returns this node's links.
func LocalLinks() (links []Link, _ error) {
	interfaces, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	for _, i := range interfaces {
		if i.Flags&net.FlagUp == 0 || i.Flags&net.FlagLoopback != 0 || isOverlay(i.Name) {
			continue
		}
		addresses, err := i.Addrs()
		if err != nil {
			continue // the interface vanished between the two calls
		}
		link := Link{Name: i.Name, HasCarrier: i.Flags&net.FlagRunning != 0}
		for _, a := range addresses {
			p, _ := netip.ParsePrefix(a.String()) // an invalid address is of neither kind
			address := p.Addr().Unmap()
			if address.IsGlobalUnicast() {
				link.Prefixes = append(link.Prefixes, netip.PrefixFrom(address, p.Bits()))
			}
			link.HasLinkLocal = link.HasLinkLocal || address.IsLinkLocalUnicast()
		}
		links = append(links, link)
	}
	return links, nil
}

// LocalPrefixes returns the prefixes of all [LocalLinks]. They omit overlays, so that the tunnel is never offered as a
// path to itself.
func LocalPrefixes() (all []netip.Prefix, _ error) {
	links, err := LocalLinks()
	for _, link := range links {
		all = append(all, link.Prefixes...)
	}
	return all, err
}

// isOverlay reports whether an interface is an overlay: the site's, Docker's or another VPN's.
func isOverlay(name string) bool {
	return isSiteInterface(name) || strings.HasPrefix(name, "docker") || strings.HasPrefix(name, "wg")
}

// SiteInterfacePrefixes returns how the names of the interfaces begin that lead to the site's nodes or pods: the mesh,
// flannel, other common CNIs (Cilium, Calico, Weave, Antrea, OVN), and their per-pod interfaces.
func SiteInterfacePrefixes() []string {
	return []string{
		"muster", "flannel", "cni", "veth", "cali", "kube-", "lxc", "cilium", "vxlan.calico", "vxlan-v6.calico", "tunl0",
		"weave", "antrea", "ovn", "nodelocaldns",
	}
}

func isSiteInterface(name string) bool {
	return slices.ContainsFunc(SiteInterfacePrefixes(), func(prefix string) bool { return strings.HasPrefix(name, prefix) })
}

// ExternalAddrs returns this machine's IPv4 addresses on all but the site's interfaces, with their broadcast addresses.
func ExternalAddrs() (all []netip.Addr, _ error) {
	addresses, err := netlink.AddrList(nil, netlink.FAMILY_V4)
	for errors.Is(err, netlink.ErrDumpInterrupted) { // an address changed, so another may be missing
		addresses, err = netlink.AddrList(nil, netlink.FAMILY_V4)
	}
	for _, a := range addresses {
		if isSiteInterface(a.Label) {
			continue
		}
		address := [4]byte(a.IP.To4())
		broadcast := address // not a.Broadcast, for which a DHCP server can name any address
		for i, mask := range a.Mask {
			broadcast[i] |= ^mask
		}
		all = append(all, netip.AddrFrom4(address), netip.AddrFrom4(broadcast))
	}
	return all, err
}

// IsSiteAddr reports whether address belongs to this machine, a mesh node or a local pod, judging by the interface that
// it is routed through. A range check would be weaker: replies to an unassigned pod address go to the LAN's router,
// which could spoof any such address.
func IsSiteAddr(address netip.Addr) bool {
	routes, err := netlink.RouteGet(address.AsSlice())
	if err != nil || len(routes) == 0 {
		return false
	}
	link, err := net.InterfaceByIndex(routes[0].LinkIndex)
	return err == nil && (link.Flags&net.FlagLoopback != 0 || isSiteInterface(link.Name))
}

// filterUsable removes endpoints that cannot be sent to. Candidates are untrusted input from other nodes, and a single
// one that WireGuard rejects would block the whole configuration. Endpoints with an IPv6 zone are removed too: the zone
// is free text that would be injected into the device's line-based configuration protocol, and names the other node's
// interface anyway.
func filterUsable(candidates []netip.AddrPort) []netip.AddrPort {
	return slices.DeleteFunc(slices.Clone(candidates), func(c netip.AddrPort) bool {
		a := c.Addr()
		group := a.IsMulticast() || a == netip.AddrFrom4([4]byte{255, 255, 255, 255})
		return !isSpecified(c) || a.Zone() != "" || group
	})
}

// isSpecified reports whether endpoint names both a host and a port.
func isSpecified(endpoint netip.AddrPort) bool {
	return endpoint.IsValid() && endpoint.Port() != 0 && !endpoint.Addr().IsUnspecified()
}

// isOnLink reports whether endpoint is in one of the local networks.
func isOnLink(endpoint netip.AddrPort, local []netip.Prefix) bool {
	return slices.ContainsFunc(local, func(p netip.Prefix) bool { return p.Masked().Contains(endpoint.Addr()) })
}

// OrderCandidates moves a peer's on-link candidates to the front, and otherwise preserves the peer's order.
func OrderCandidates(candidates []netip.AddrPort, local []netip.Prefix) []netip.AddrPort {
	ordered := make([]netip.AddrPort, 0, len(candidates))
	for _, want := range []bool{true, false} {
		for _, c := range candidates {
			if isOnLink(c, local) == want {
				ordered = append(ordered, c)
			}
		}
	}
	return ordered
}
