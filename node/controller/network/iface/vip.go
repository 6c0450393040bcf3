package iface

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

var (
	// ErrNoLink indicates that no link of this machine can carry an address.
	ErrNoLink = errors.New("no usable network interface")
	// ErrOwnAddress indicates that this machine has the address as one of its own.
	ErrOwnAddress = errors.New("it is this machine's own address")
)

// Permanent is a lifetime in seconds that is effectively infinite. Unlike the kernel's own infinity, it marks the
// address as a virtual IP for [PermanentVIP].
const Permanent = 1 << 30

// FindLink returns the name of the link for a virtual IP: wanted or, if that is empty, the link whose network contains
// the address. The link need not have a carrier. The error wraps [ErrNoLink] or [ErrOwnAddress] if no link qualifies.
func FindLink(wanted string, address netip.Addr) (string, error) {
	present, err := listAddresses(family(address))
	if err != nil {
		return "", err
	}
	found := ""
	for _, a := range present {
		if isVIP(a) || !a.Contains(address.AsSlice()) {
			continue
		}
		if a.IP.Equal(address.AsSlice()) {
			return "", ErrOwnAddress
		}
		l, err := netlink.LinkByIndex(a.LinkIndex) // fails if the link was just removed
		const relevant = net.FlagUp | net.FlagLoopback | net.FlagPointToPoint
		if found == "" && err == nil && l.Attrs().Flags&relevant == net.FlagUp {
			found = l.Attrs().Name
		}
	}
	if wanted != "" {
		if l, err := netlink.LinkByName(wanted); err != nil || l.Attrs().Flags&net.FlagUp == 0 {
			return "", fmt.Errorf("%w: %s is missing or down", ErrNoLink, wanted)
		}
		return wanted, nil
	}
	if found == "" {
		return "", fmt.Errorf("%w: the address is outside all local subnets", ErrNoLink)
	}
	return found, nil
}

// CarrierLosses returns how often the link has lost carrier since it was created, or 0 if that is unknown.
func CarrierLosses(link string) uint64 {
	text, _ := os.ReadFile("/sys/class/net/" + link + "/carrier_down_count")
	count, _ := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64)
	return count
}

// AddVIP adds or renews address on the link, for the seconds that lifetime returns, which may be [Permanent]. It
// changes nothing if that is 0.
//
// The kernel counts a lifetime from when it gets the request. Looking up the link waits for a lock of the whole kernel,
// and the process may be stopped meanwhile. AddVIP therefore calls lifetime last, with no other system call between
// that and the request.
func AddVIP(link string, address netip.Addr, lifetime func() (seconds int)) error {
	socket, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return fmt.Errorf("add virtual IP %s to %s: %w", address, link, err)
	}
	defer socket.Close()
	l, err := socket.LinkByName(link)
	if err != nil {
		return fmt.Errorf("add virtual IP %s to %s: %w", address, link, err)
	}
	// A preferred lifetime of zero marks the address as deprecated, so the kernel avoids it as a source address.
	a := &netlink.Addr{IPNet: ipNet(netip.PrefixFrom(address, address.BitLen())), PreferedLft: 0, Flags: unix.IFA_F_NOPREFIXROUTE}
	if address.Is6() {
		a.Flags |= unix.IFA_F_NODAD // the caller has probed for it
	}
	if a.ValidLft = lifetime(); a.ValidLft < 1 {
		return nil
	}
	if err := socket.AddrReplace(l, a); err != nil {
		return fmt.Errorf("add virtual IP %s to %s: %w", address, link, err)
	}
	return nil
}

// RemoveVIP removes address from every link to which [AddVIP] added it. It keeps an address that was configured
// otherwise.
func RemoveVIP(address netip.Addr) error {
	present, err := listAddresses(family(address))
	for _, a := range present {
		if !isVIP(a) || !a.IP.Equal(address.AsSlice()) {
			continue
		}
		forgetHolder(a.LinkIndex, a.IP)
		link := &netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: a.LinkIndex}}
		deleteErr := netlink.AddrDel(link, &netlink.Addr{IPNet: a.IPNet})
		if !errors.Is(deleteErr, unix.EADDRNOTAVAIL) && !errors.Is(deleteErr, unix.ENODEV) {
			err = errors.Join(err, deleteErr)
		}
	}
	if err != nil {
		return fmt.Errorf("remove virtual IP %s: %w", address, err)
	}
	return nil
}

// forgetHolder deletes the neighbour entry of a virtual IP, which dates from before this machine had the address.
//
// Clients keep sending to this machine until the next holder announces itself. Without an entry, the kernel queues
// their packets until then, and forwards them. With one, it sends them to an earlier holder, and they are lost.
func forgetHolder(linkIndex int, ip net.IP) {
	_ = netlink.NeighDel(&netlink.Neigh{LinkIndex: linkIndex, IP: ip}) // there may be none, and clients retransmit
}

// PermanentVIP returns the address that [AddVIP] added as [Permanent], or the zero value if there is none.
func PermanentVIP() (netip.Addr, error) {
	present, err := listAddresses(netlink.FAMILY_ALL)
	for _, a := range present {
		if ip, ok := netip.AddrFromSlice(a.IP); ok && isVIP(a) && a.ValidLft > Permanent/2 {
			return ip.Unmap(), nil
		}
	}
	return netip.Addr{}, err
}

// RemovePermanentVIP removes the result of [PermanentVIP], on a machine that no longer belongs to a site.
func RemovePermanentVIP() error {
	address, err := PermanentVIP()
	if !address.IsValid() {
		return err
	}
	return RemoveVIP(address)
}

// isVIP recognises an address from [AddVIP].
func isVIP(a netlink.Addr) bool {
	ones, bits := a.Mask.Size()
	return ones == bits && a.PreferedLft == 0 && a.Flags&unix.IFA_F_NOPREFIXROUTE != 0
}

// listAddresses returns the addresses of all links. It repeats a listing during which they changed.
func listAddresses(family int) (all []netlink.Addr, err error) {
	for range 5 {
		if all, err = netlink.AddrList(nil, family); !errors.Is(err, netlink.ErrDumpInterrupted) {
			break
		}
	}
	if err != nil {
		return all, fmt.Errorf("list addresses: %w", err)
	}
	return all, nil
}

func family(address netip.Addr) int {
	if address.Is6() {
		return netlink.FAMILY_V6
	}
	return netlink.FAMILY_V4
}
