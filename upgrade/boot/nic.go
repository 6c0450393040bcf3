package boot

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
)

// NIC is a network card, and the address that it has while muster-init fetches something.
type NIC struct {
	MAC     string // as the kernel writes it
	Address netip.Prefix
	Gateway netip.Addr // not valid: there is none
}

func (c NIC) String() string {
	text := c.MAC + " as " + c.Address.String()
	if c.Gateway.IsValid() {
		text += " by way of " + c.Gateway.String()
	}
	return text
}

// parseNIC reads BOOTIF= as PXELINUX has it (01-52-54-00-12-34-56, 01 is Ethernet), and ip= as the kernel has it
// (Documentation/admin-guide/nfs/nfsroot.rst): CLIENT:SERVER:GATEWAY:NETMASK, and what follows does not matter here.
func parseNIC(bootif, ip string) (NIC, error) {
	kind, mac, _ := strings.Cut(bootif, "-")
	hardware, err := net.ParseMAC(mac)
	if err != nil || kind != "01" {
		return NIC{}, fmt.Errorf("BOOTIF=%q is not 01-aa-bb-cc-dd-ee-ff, the card to use", bootif)
	}
	bad := fmt.Errorf("ip=%q is not CLIENT::GATEWAY:NETMASK, in numbers", ip)
	fields := append(strings.Split(ip, ":"), "", "", "")
	client, err := netip.ParseAddr(fields[0])
	if err != nil || !client.Is4() {
		return NIC{}, bad
	}
	mask, err := netip.ParseAddr(fields[3])
	if err != nil || !mask.Is4() {
		return NIC{}, bad
	}
	ones, bits := net.IPMask(mask.AsSlice()).Size()
	if ones == 0 || bits == 0 {
		return NIC{}, bad
	}
	c := NIC{MAC: hardware.String(), Address: netip.PrefixFrom(client, ones)}
	if gateway := cmp.Or(fields[2], "0.0.0.0"); gateway != "0.0.0.0" {
		if c.Gateway, err = netip.ParseAddr(gateway); err != nil || !c.Gateway.Is4() {
			return NIC{}, bad
		}
	}
	return c, nil
}

// up gives the card its address.
func (c NIC) up() error {
	link, err := c.link()
	if err != nil {
		return err
	}
	if err := netlink.LinkSetUp(link); err != nil {
		return fmt.Errorf("switch %s on: %w", link.Attrs().Name, err)
	}
	if err := netlink.AddrReplace(link, c.address()); err != nil {
		return fmt.Errorf("give %s the address %s: %w", link.Attrs().Name, c.Address, err)
	}
	if !c.Gateway.IsValid() {
		return nil
	}
	if err := netlink.RouteReplace(&netlink.Route{LinkIndex: link.Attrs().Index, Gw: c.Gateway.AsSlice()}); err != nil {
		return fmt.Errorf("route by way of %s: %w", c.Gateway, err)
	}
	return nil
}

// down leaves the card as it was: the system that starts asks DHCP, and udev cannot rename a card that is up.
func (c NIC) down() error {
	link, err := c.link()
	if err != nil {
		return err
	}
	return errors.Join(netlink.AddrDel(link, c.address()), netlink.LinkSetDown(link))
}

func (c NIC) address() *netlink.Addr {
	return &netlink.Addr{IPNet: &net.IPNet{
		IP: c.Address.Addr().AsSlice(), Mask: net.CIDRMask(c.Address.Bits(), c.Address.Addr().BitLen()),
	}}
}

func (c NIC) link() (netlink.Link, error) {
	all, err := netlink.LinkList()
	if err != nil {
		return nil, fmt.Errorf("look for network cards: %w", err)
	}
	i := slices.IndexFunc(all, func(l netlink.Link) bool { return l.Attrs().HardwareAddr.String() == c.MAC })
	if i < 0 {
		return nil, fmt.Errorf("no network card has the address %s; is its driver in one of the initrds?", c.MAC)
	}
	return all[i], nil
}
