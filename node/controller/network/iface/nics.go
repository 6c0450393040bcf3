package iface

import (
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// NICs are the machine's physical Ethernet interfaces.
type NICs struct{}

// Probe returns an entry for each NIC that has a carrier and tries to reach neighbours. It is true if one of them has
// responded recently.
func (NICs) Probe() (map[string]bool, error) {
	links, err := netlink.LinkList()
	if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) { // the next call sees the rest
		return nil, fmt.Errorf("list links: %w", err)
	}
	responds := map[string]bool{}
	for _, l := range links {
		if l.Attrs().RawFlags&unix.IFF_RUNNING == 0 || !isWiredNIC(l) || hasChildren(l, links) {
			continue
		}
		states, err := probeNeighbours(l)
		if err != nil {
			return nil, fmt.Errorf("probe the neighbours of %s: %w", l.Attrs().Name, err)
		}
		if states&(netlink.NUD_REACHABLE|netlink.NUD_INCOMPLETE|netlink.NUD_FAILED) != 0 {
			responds[l.Attrs().Name] = states&netlink.NUD_REACHABLE != 0
		}
	}
	return responds, nil
}

func isWiredNIC(l netlink.Link) bool {
	if l.Type() != "device" {
		return false
	}
	_, noDevice := os.Stat("/sys/class/net/" + l.Attrs().Name + "/device")
	_, noRadio := os.Stat("/sys/class/net/" + l.Attrs().Name + "/phy80211")
	return noDevice == nil && noRadio != nil
}

// hasChildren reports whether other links send through l. Its own neighbours then say nothing about its health.
func hasChildren(l netlink.Link, all []netlink.Link) bool {
	return slices.ContainsFunc(all, func(child netlink.Link) bool {
		// The parent of a veth is its peer, whose index belongs to another namespace.
		return child.Type() != "veth" && child.Attrs().ParentIndex == l.Attrs().Index
	})
}

// probeNeighbours returns the union of the states in a link's ARP and NDP tables. If no neighbour is known to be
// reachable, it has the kernel verify the stale ones, so that an idle link is not mistaken for a dead one.
func probeNeighbours(l netlink.Link) (states int, _ error) {
	neighbours, err := netlink.NeighList(l.Attrs().Index, netlink.FAMILY_ALL)
	if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
		return 0, err
	}
	for _, n := range neighbours {
		states |= n.State
	}
	for _, n := range neighbours {
		if states&netlink.NUD_REACHABLE == 0 && n.State == netlink.NUD_STALE {
			n.Flags |= netlink.NTF_USE
			if err := netlink.NeighSet(&n); err != nil {
				return 0, err
			}
		}
	}
	return states, nil
}

// Reset takes a NIC down and up, which makes its driver initialise the hardware again.
func (NICs) Reset(name string) error {
	l, err := netlink.LinkByName(name)
	if errors.As(err, new(netlink.LinkNotFoundError)) {
		return nil // it was unplugged
	}
	if err == nil {
		err = errors.Join(netlink.LinkSetDown(l), netlink.LinkSetUp(l))
	}
	if err != nil {
		return fmt.Errorf("reset %s: %w", name, err)
	}
	return nil
}
