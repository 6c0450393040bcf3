package libvirt

import (
	"context"
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
)

// ErrSubnetInUse means that the host routes the site's subnet elsewhere. The site's network would hide that one.
var ErrSubnetInUse = errors.New("this host already has a route")

// The last byte of addresses in a site's subnet.
const (
	gatewayHost      = 1
	firstMachineHost = 11
	defaultVIPHost   = 200
	broadcastHost    = 255
)

// Network holds the addresses of a site.
type Network struct {
	// Subnet is an IPv4 /24.
	Subnet netip.Prefix `json:"subnet"`
	// VIP is reserved for the virtual IP, even if the site has none.
	VIP netip.Addr `json:"vip"`
}

// address returns the address with the given last byte, or the zero Addr if there is no subnet.
func (n Network) address(host byte) netip.Addr {
	if !n.Subnet.IsValid() {
		return netip.Addr{}
	}
	bytes := n.Subnet.Addr().As4()
	bytes[3] = host
	return netip.AddrFrom4(bytes)
}

// Route is one of the host's routes.
type Route struct {
	To        netip.Prefix
	Interface string
}

// HostRoutes returns the host's IPv4 routes. It reads all tables, because some VPNs have their own.
func HostRoutes() (all []Route, err error) {
	routes, err := netlink.RouteListFiltered(netlink.FAMILY_V4, &netlink.Route{}, netlink.RT_FILTER_TABLE)
	if err != nil {
		return nil, fmt.Errorf("list the host's routes: %w", err)
	}
	for _, r := range routes {
		to, err := netip.ParsePrefix(r.Dst.String())
		if err != nil { // a default route
			continue
		}
		route := Route{To: to, Interface: "no interface"}
		if link, err := netlink.LinkByIndex(r.LinkIndex); err == nil {
			route.Interface = link.Attrs().Name
		}
		all = append(all, route)
	}
	return all, nil
}

// ChooseNetwork returns the network of a new site: the /24 of vip or, if that is the zero Addr, the first free one from
// 192.168.177.0/24 on.
func (s Site) ChooseNetwork(vip netip.Addr) (n Network, err error) {
	if vip.IsValid() {
		if !vip.Is4() || vip.As4()[3] <= gatewayHost || vip.As4()[3] == broadcastHost {
			return n, errors.New("kubevip.eip must be an IPv4 address that ends in 2 to 254, because the VMs get its /24")
		}
		n = Network{Subnet: netip.PrefixFrom(vip, 24).Masked(), VIP: vip}
		return n, s.checkSubnet(n.Subnet)
	}
	for third := byte(177); third < 255; third++ {
		if n, err = s.ChooseNetwork(netip.AddrFrom4([4]byte{192, 168, third, defaultVIPHost})); err == nil {
			break
		}
	}
	return n, err
}

// checkSubnet ignores default routes, including the 0.0.0.0/1 and 128.0.0.0/1 with which a VPN overrides one.
func (s Site) checkSubnet(subnet netip.Prefix) error {
	for _, r := range s.Routes {
		if r.To.Bits() > 1 && r.To.Overlaps(subnet) && r.Interface != s.bridge() {
			return fmt.Errorf("the VMs need the subnet %s, but %w to %s (%s)", subnet, ErrSubnetInUse, r.To, r.Interface)
		}
	}
	return nil
}

// ensureNetwork defines and starts the network. It replaces one that an interrupted run has left without machines,
// because the subnet may have changed since.
func (s Site) ensureNetwork(ctx context.Context, inv inventory) error {
	v, network := s.virsh(), s.network()
	isKept := inv.has(network) && s.size(inv) > 0
	if isKept && inv.isActive(network) {
		return nil
	}
	if err := s.checkSubnet(s.Network.Subnet); err != nil {
		return err
	}
	s.step("start the network " + s.Network.Subnet.String())
	if !isKept {
		if err := v.runAll(ctx, s.removeNetworkCommands(inv)); err != nil {
			return err
		}
		if err := v.define(ctx, "net-define", s.networkXML()); err != nil {
			return err
		}
	}
	_, err := v.run(ctx, "", "net-start", network.Name)
	return err
}

func (s Site) removeNetworkCommands(inv inventory) (commands [][]string) {
	if inv.isActive(s.network()) {
		commands = append(commands, []string{"net-destroy", s.network().Name})
	}
	if inv.has(s.network()) {
		commands = append(commands, []string{"net-undefine", s.network().Name})
	}
	return commands
}
