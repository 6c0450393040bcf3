package network

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/muster-edge/muster/vpn"
)

// Cards are the network cards of this machine. By default all of them lead to it; p2p.lan names the one that does, or
// its network, for the mesh, for WireGuard and for Kubernetes alike.
type Cards struct {
	LAN []string // p2p.lan
	// Virtual tells the addresses that are on a link for the time being: they are somebody else's next.
	Virtual func(netip.Addr) bool

	links *links
}

// All returns this machine's addresses on its own links.
func (c Cards) All() ([]netip.Prefix, error) {
	prefixes, err := c.links.addresses(time.Now())
	return slices.DeleteFunc(prefixes, func(p netip.Prefix) bool { return c.Virtual(p.Addr()) }), err
}

// linksFor is how long the addresses that the kernel gave are taken for those that the machine has. Each change in the
// site has three controllers look at them, and where many machines come up at once, the changes are many.
const linksFor = time.Second

// links remembers for a moment what addresses the machine's links have.
type links struct {
	mu       sync.Mutex
	prefixes []netip.Prefix
	read     time.Time
}

func (l *links) addresses(now time.Time) ([]netip.Prefix, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.read.IsZero() || now.Sub(l.read) >= linksFor {
		prefixes, err := vpn.LocalPrefixes()
		if err != nil {
			return nil, err
		}
		l.prefixes, l.read = prefixes, now
	}
	return slices.Clone(l.prefixes), nil
}

func (l *links) forget() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.read = time.Time{}
}

// Own returns those of all by which this machine is known to others.
func (c Cards) Own(all []netip.Prefix) []netip.Prefix {
	if len(c.LAN) == 0 {
		return all
	}
	return slices.DeleteFunc(slices.Clone(all), func(p netip.Prefix) bool {
		return !slices.ContainsFunc(c.LAN, func(name string) bool {
			if network, err := netip.ParsePrefix(name); err == nil {
				return network.Contains(p.Addr())
			}
			return name == LinkWith(p.Addr())
		})
	})
}

// Missing says that p2p.lan names nothing that this machine has.
func (c Cards) Missing() (string, error) {
	all, err := c.All()
	if err != nil || len(all) == 0 || len(c.Own(all)) > 0 {
		return "", err
	}
	var has []string
	for _, p := range all {
		has = append(has, LinkWith(p.Addr())+" "+p.String())
	}
	return fmt.Sprintf("p2p.lan is %s, and this machine has no address there, so that nobody reaches it: it has %s",
		strings.Join(c.LAN, ", "), strings.Join(has, ", ")), nil
}

// chooseLAN takes the address that is known, else the first that no other node has too, IPv4 before IPv6.
func Choose(prefixes []netip.Prefix, known netip.Addr, alsoOthers func(netip.Addr) bool) (netip.Addr, error) {
	here := func(is func(netip.Addr) bool) int {
		return slices.IndexFunc(prefixes, func(p netip.Prefix) bool { return is(p.Addr()) })
	}
	i := here(func(a netip.Addr) bool { return a == known })
	if i < 0 {
		i = here(func(a netip.Addr) bool { return a.Is4() && !alsoOthers(a) })
	}
	if i < 0 {
		i = here(netip.Addr.Is4)
	}
	switch {
	case i >= 0:
		return prefixes[i].Addr(), nil
	case len(prefixes) > 0:
		return prefixes[0].Addr(), nil
	}
	return netip.Addr{}, errors.New("this node has no address on any link that p2p.lan allows")
}

// LinkWith is the name of the interface that has an address, "" if none has.
func LinkWith(address netip.Addr) string {
	links, err := net.Interfaces()
	if err != nil {
		return ""
	}
	for _, link := range links {
		addresses, err := link.Addrs()
		if err != nil {
			continue // it went away meanwhile
		}
		for _, a := range addresses {
			if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr() == address {
				return link.Name
			}
		}
	}
	return ""
}
