package iface

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Address is an IPv4 address of a link, with its prefix length.
type Address struct {
	Link   string       `json:"link"`
	Prefix netip.Prefix `json:"prefix"`
	// Restored is set for an address that only [Restore] has assigned.
	Restored bool `json:"-"`
}

// restoredLifetime is the lifetime of a restored address in seconds. It is effectively infinite, so that the address
// remains while no agent runs.
const restoredLifetime = 1 << 30

// Addresses returns the IPv4 addresses of all Ethernet links.
func Addresses() ([]Address, error) {
	links, err := net.Interfaces()
	if err != nil {
		return nil, fmt.Errorf("read addresses: %w", err)
	}
	names := map[int]string{}
	for _, l := range links {
		if len(l.HardwareAddr) == macSize {
			names[l.Index] = l.Name
		}
	}
	present, err := netlink.AddrList(nil, netlink.FAMILY_V4)
	if err != nil {
		return nil, fmt.Errorf("read addresses: %w", err)
	}
	var all []Address
	for _, a := range present {
		ip, ok := netip.AddrFromSlice(a.IP)
		if name := names[a.LinkIndex]; ok && name != "" {
			ones, _ := a.Mask.Size()
			all = append(all, Address{Link: name, Prefix: netip.PrefixFrom(ip.Unmap(), ones), Restored: isRestored(a)})
		}
	}
	return all, nil
}

// isRestored recognises an address from [Restore] by its lifetimes, which differ by one second. A DHCP client that
// obtains the same address overwrites them.
func isRestored(a netlink.Addr) bool { return a.ValidLft-a.PreferedLft == 1 }

// HasCarrier reports whether the link is up, has a carrier, and is not a port of another link, such as a bridge.
func HasCarrier(link string) bool {
	l, err := netlink.LinkByName(link)
	return err == nil && l.Attrs().RawFlags&unix.IFF_RUNNING != 0 && l.Attrs().MasterIndex == 0
}

// Restore assigns a previous address to its link again.
func Restore(a Address) error {
	l, err := netlink.LinkByName(a.Link)
	if err == nil {
		err = netlink.AddrReplace(l,
			&netlink.Addr{IPNet: ipNet(a.Prefix), ValidLft: restoredLifetime, PreferedLft: restoredLifetime - 1})
	}
	if err != nil {
		return fmt.Errorf("restore address %s on %s: %w", a.Prefix, a.Link, err)
	}
	return nil
}

// Release removes a restored address.
func Release(a Address) error {
	// Otherwise the kernel would also remove addresses that were added to the same subnet later.
	err := os.WriteFile("/proc/sys/net/ipv4/conf/"+a.Link+"/promote_secondaries", []byte("1"), 0)
	var l netlink.Link
	if err == nil {
		l, err = netlink.LinkByName(a.Link)
	}
	if err == nil {
		err = netlink.AddrDel(l, &netlink.Addr{IPNet: ipNet(a.Prefix)})
	}
	if err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) {
		return fmt.Errorf("remove address %s from %s: %w", a.Prefix, a.Link, err)
	}
	return nil
}

func ipNet(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}
