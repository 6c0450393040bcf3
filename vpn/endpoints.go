package vpn

import (
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
)

// Candidates returns the endpoints under which a node with these addresses may be
// reachable, best first: IPv4 before IPv6, since a LAN that hands out both routes
// both, and else as they come.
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

// LocalPrefixes returns this node's addresses with the length of their networks,
// without loopback, link-local and overlay addresses: the tunnel would be offered as
// a way to reach itself.
func LocalPrefixes() ([]netip.Prefix, error) {
	interfaces, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	var all []netip.Prefix
	for _, i := range interfaces {
		if i.Flags&net.FlagUp == 0 || i.Flags&net.FlagLoopback != 0 || isOverlay(i.Name) {
			continue
		}
		addresses, err := i.Addrs()
		if err != nil {
			continue // the interface vanished between the two calls
		}
		for _, a := range addresses {
			p, err := netip.ParsePrefix(a.String())
			if err != nil || !p.Addr().IsGlobalUnicast() {
				continue
			}
			all = append(all, netip.PrefixFrom(p.Addr().Unmap(), p.Bits()))
		}
	}
	return all, nil
}

// isOverlay tells interfaces that run over others: the site's, Docker's, and other VPNs'.
func isOverlay(name string) bool {
	return isSiteInterface(name) || strings.HasPrefix(name, "docker") || strings.HasPrefix(name, "wg")
}

// isSiteInterface tells the interfaces that lead to the site's nodes and pods: this mesh, flannel's, those of the usual other
// CNIs (Cilium, Calico, Weave, Antrea, OVN), and their per-pod ends.
func isSiteInterface(name string) bool {
	return slices.ContainsFunc([]string{
		"muster", "flannel", "cni", "veth", "cali", "kube-", "lxc", "cilium", "vxlan.calico", "vxlan-v6.calico", "tunl0",
		"weave", "antrea", "ovn", "nodelocaldns",
	}, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
}

// IsSiteAddr tells whether an address is this machine's, a node's on the mesh, or a pod's here: whether an answer to it
// leaves by a link of the site. What the address is says less: where no pod has it, an answer to a pod's address goes to
// the LAN's router, which can ask in the name of any.
func IsSiteAddr(address netip.Addr) bool {
	routes, err := netlink.RouteGet(address.AsSlice())
	if err != nil || len(routes) == 0 {
		return false
	}
	link, err := net.InterfaceByIndex(routes[0].LinkIndex)
	return err == nil && (link.Flags&net.FlagLoopback != 0 || isSiteInterface(link.Name))
}

// filterUsable leaves out what no packet can be sent to. Candidates are claims of other
// nodes: one that WireGuard refuses would keep the whole configuration from being
// applied, and a zone is free text that would end up in the device's line-based
// configuration protocol (and names an interface of the claiming node anyway).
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

// OrderCandidates orders a peer's candidates for this node: first those on a network
// that this node is on too, otherwise in the peer's own order.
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
