package screen

import (
	"cmp"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"

	"github.com/muster-edge/muster/vpn"
)

// Result is the outcome of a network test.
type Result int

// The results.
const (
	Untested Result = iota
	Works
	Fails
)

// Network is the machine's connection to its LAN.
type Network struct {
	// IsStarted is false in the initramfs, which has no IP configuration.
	IsStarted bool
	Links     []vpn.Link
	Uplink
	DNS Result
}

// Uplink is the first hop towards the internet.
type Uplink struct {
	// Address is the source of the default route or, without one, any address on a connected link.
	Address         netip.Addr
	HasDefaultRoute bool
	// GatewayAddress is zero on a point-to-point link.
	GatewayAddress netip.Addr
	Gateway        Result
}

func (n Network) hasCarrier() bool {
	return slices.ContainsFunc(n.Links, func(l vpn.Link) bool { return l.HasCarrier })
}

// ReadNetwork returns the state of the network, without that of DNS. It does not block.
func ReadNetwork() Network {
	n := Network{IsStarted: true}
	n.Links, _ = vpn.LocalLinks() // the screen then shows none
	if !n.hasCarrier() {
		return n
	}
	n.Uplink = n.readUplink()
	for _, l := range n.Links {
		if l.HasCarrier && len(l.Prefixes) > 0 {
			n.Address = cmp.Or(n.Address, l.Prefixes[0].Addr())
		}
	}
	return n
}

func (n Network) readUplink() Uplink {
	for _, family := range vpn.Families {
		if r, link, err := vpn.DefaultRoute(family); err == nil && n.hasLink(link.Name) {
			u := Uplink{HasDefaultRoute: true, GatewayAddress: addrOf(r.Gw), Gateway: probeGateway(r)}
			if r.Src.IsGlobalUnicast() {
				u.Address = addrOf(r.Src)
			}
			return u
		}
	}
	return Uplink{}
}

func (n Network) hasLink(name string) bool {
	return slices.ContainsFunc(n.Links, func(l vpn.Link) bool { return l.Name == name })
}

func addrOf(ip net.IP) netip.Addr {
	address, _ := netip.AddrFromSlice(ip) // zero for nil
	return address.Unmap()
}

// probeGateway returns what ARP or NDP knows about a route's gateway, and has the kernel verify that for the next call.
// Many routers ignore pings.
func probeGateway(r netlink.Route) Result {
	if r.Gw == nil {
		return Untested
	}
	neighbours, err := netlink.NeighList(r.LinkIndex, netlink.FAMILY_ALL)
	if err != nil {
		return Untested
	}
	state := netlink.NUD_NONE
	if i := slices.IndexFunc(neighbours, func(n netlink.Neigh) bool { return n.IP.Equal(r.Gw) }); i >= 0 {
		state = neighbours[i].State
	}
	if state == netlink.NUD_NONE || state == netlink.NUD_STALE || state == netlink.NUD_FAILED {
		if netlink.NeighSet(&netlink.Neigh{LinkIndex: r.LinkIndex, IP: r.Gw, Flags: netlink.NTF_USE}) != nil {
			return Untested
		}
	}
	switch state {
	case netlink.NUD_REACHABLE, netlink.NUD_STALE, netlink.NUD_DELAY, netlink.NUD_PROBE: // the last three end within seconds
		return Works
	case netlink.NUD_INCOMPLETE, netlink.NUD_FAILED:
		return Fails
	}
	return Untested
}
