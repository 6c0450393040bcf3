package vpn

import (
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// applyRoutes gives each other node of the mesh a host route, and deletes those of former nodes. It leaves existing
// routes alone, because they hold the path MTU.
func applyRoutes(l netlink.Link, cfg Config) error {
	missing := map[netip.Addr]bool{}
	for _, p := range cfg.Peers {
		missing[p.Address] = true
	}
	for _, address := range cfg.Pending {
		missing[address] = true
	}
	routes, err := netlink.RouteList(l, netlink.FAMILY_V4)
	if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) { // the next Apply sees the rest
		return fmt.Errorf("list routes of %s: %w", l.Attrs().Name, err)
	}
	for _, route := range routes {
		to := destinationOf(route)
		switch {
		case !to.IsSingleIP(), !cfg.Address.Contains(to.Addr()): // not Muster's
		case missing[to.Addr()]:
			delete(missing, to.Addr())
		default:
			if err := netlink.RouteDel(peerRoute(l, to.Addr(), 0)); err != nil && !errors.Is(err, unix.ESRCH) {
				return fmt.Errorf("remove the route to %s: %w", to.Addr(), err)
			}
		}
	}
	for address := range missing {
		if err := netlink.RouteReplace(peerRoute(l, address, 0)); err != nil {
			return fmt.Errorf("add a route to %s: %w", address, err)
		}
	}
	return nil
}

// peerRoute returns the host route to a mesh address. An mtu of 0 means the device's.
func peerRoute(l netlink.Link, address netip.Addr, mtu int) *netlink.Route {
	to := hostRoute(address)
	return &netlink.Route{LinkIndex: l.Attrs().Index, Scope: netlink.SCOPE_LINK, Dst: &to, MTU: mtu}
}

// Route is an IPv4 route of this machine. Via is invalid if the destination is on the link.
type Route struct {
	To  netip.Prefix
	Via netip.Addr
}

// LocalRoutes returns the IPv4 routes of all tables, except those to the site's own nodes and pods.
func LocalRoutes() ([]Route, error) {
	interfaces, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	external := map[int]bool{}
	for _, i := range interfaces {
		external[i.Index] = i.Flags&net.FlagLoopback == 0 && !isSiteInterface(i.Name)
	}
	anyTable := &netlink.Route{Table: unix.RT_TABLE_UNSPEC}
	routes, err := netlink.RouteListFiltered(netlink.FAMILY_V4, anyTable, netlink.RT_FILTER_TABLE)
	if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
		return nil, fmt.Errorf("list routes: %w", err)
	}
	var all []Route
	for _, route := range routes {
		ownHop := &netlink.NexthopInfo{LinkIndex: route.LinkIndex, Gw: route.Gw}
		for _, hop := range append(route.MultiPath, ownHop) {
			if route.Type == unix.RTN_UNICAST && external[hop.LinkIndex] {
				via, _ := netip.AddrFromSlice(hop.Gw)
				all = append(all, Route{To: destinationOf(route), Via: via.Unmap()})
			}
		}
	}
	return all, nil
}

// Family is an IP address family.
type Family string

// The address families.
const (
	IPv4 Family = "IPv4"
	IPv6 Family = "IPv6"
)

// Families lists the address families, in the order of preference.
var Families = []Family{IPv4, IPv6}

// internetHosts select the default routes. They are a.root-servers.net, to which nothing is sent.
var internetHosts = map[Family]net.IP{IPv4: net.ParseIP("198.41.0.4"), IPv6: net.ParseIP("2001:503:ba3e::2:30")}

// DefaultRoute returns the route that the kernel uses for the Internet, and its link. It returns an error if there is
// none, other than the mesh's route of last resort.
func DefaultRoute(family Family) (netlink.Route, *netlink.LinkAttrs, error) {
	if routes, err := netlink.RouteGet(internetHosts[family]); err == nil && len(routes) > 0 {
		if link, err := netlink.LinkByIndex(routes[0].LinkIndex); err == nil && !isSiteInterface(link.Attrs().Name) {
			return routes[0], link.Attrs(), nil
		}
	}
	return netlink.Route{}, nil, fmt.Errorf("there is no %s default route", family)
}

// destinationOf returns the destination of an IPv4 route.
func destinationOf(route netlink.Route) netip.Prefix {
	if route.Dst == nil {
		return netip.PrefixFrom(netip.IPv4Unspecified(), 0)
	}
	address, _ := netip.AddrFromSlice(route.Dst.IP)
	bits, _ := route.Dst.Mask.Size()
	return netip.PrefixFrom(address.Unmap(), bits)
}
