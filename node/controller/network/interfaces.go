package network

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/vpn"
)

// Interfaces selects among this machine's network interfaces. By default all are used. p2p.lan restricts them by name
// or network, for the mesh, WireGuard and Kubernetes alike.
type Interfaces struct {
	LAN []string // p2p.lan

	local *LocalAddresses
}

// All returns the addresses on this machine's own links, without the VIP.
func (ifs Interfaces) All() ([]netip.Prefix, error) {
	links, err := ifs.local.cache.read(time.Now())
	var prefixes []netip.Prefix
	for _, link := range links {
		prefixes = append(prefixes, link.Prefixes...)
	}
	isVIP := func(p netip.Prefix) bool { return p.IsSingleIP() && ifs.local.isVIP(p.Addr()) }
	return slices.DeleteFunc(prefixes, isVIP), err
}

// addressCacheTTL is how long the kernel's address list is cached. Three controllers read it after each change in the
// site, and changes are frequent when many machines boot at once.
const addressCacheTTL = time.Second

// addressCache briefly caches the machine's links and their addresses.
type addressCache struct {
	mu     sync.Mutex
	links  []vpn.Link
	readAt time.Time
}

// read returns the links. The caller must not modify them.
func (c *addressCache) read(now time.Time) ([]vpn.Link, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.readAt.IsZero() || now.Sub(c.readAt) >= addressCacheTTL {
		links, err := vpn.LocalLinks()
		if err != nil {
			return nil, err
		}
		c.links, c.readAt = links, now
	}
	return c.links, nil
}

func (c *addressCache) invalidate() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.readAt = time.Time{}
}

// Selected returns the addresses in all that this machine advertises to its peers.
func (ifs Interfaces) Selected(all []netip.Prefix) []netip.Prefix {
	if len(ifs.LAN) == 0 {
		return all
	}
	return slices.DeleteFunc(slices.Clone(all), func(p netip.Prefix) bool {
		return !slices.ContainsFunc(ifs.LAN, func(name string) bool {
			if network, err := netip.ParsePrefix(name); err == nil {
				return network.Contains(p.Addr())
			}
			return name == LinkWith(p.Addr())
		})
	})
}

// CheckLAN returns a condition if p2p.lan selects none of this machine's addresses.
func (ifs Interfaces) CheckLAN() (condition.Condition, error) {
	all, err := ifs.All()
	if err != nil || len(all) == 0 || len(ifs.Selected(all)) > 0 {
		return condition.Condition{}, err
	}
	var addresses []string
	for _, p := range all {
		addresses = append(addresses, LinkWith(p.Addr())+" "+p.String())
	}
	return condition.LANNotFound.New("lan", ifs.LAN, "addresses", addresses), nil
}

// CheckFamilies returns a condition if this machine's addresses are all link-local, or are useless to its pods.
func (ifs Interfaces) CheckFamilies() (condition.Condition, error) {
	all, err := ifs.All()
	if err != nil || len(all) > 0 {
		return checkPodEgress(all, ifs.local.policy()), err
	}
	links, err := ifs.local.cache.read(time.Now())
	var names []string
	for _, link := range links {
		if link.HasLinkLocal && link.HasCarrier {
			names = append(names, link.Name)
		}
	}
	if len(names) == 0 {
		return condition.Condition{}, err
	}
	return condition.LinkLocalOnly.New("interfaces", names), nil
}

func checkPodEgress(own []netip.Prefix, policy roles.Policy) condition.Condition {
	isIPv6Only := len(own) > 0 && !slices.ContainsFunc(own, func(p netip.Prefix) bool { return p.Addr().Is4() })
	if pods := policy.KubernetesNetworks()[0]; isIPv6Only && policy.Kubernetes && pods.Addr().Is4() {
		return condition.PodEgressUnavailable.New("range", pods.String())
	}
	return condition.Condition{}
}

// ChooseLANAddress returns the known address, or else the first that no peer also claims. It prefers IPv4.
func ChooseLANAddress(prefixes []netip.Prefix, known netip.Addr, isClaimed func(netip.Addr) bool) (netip.Addr, error) {
	find := func(is func(netip.Addr) bool) int {
		return slices.IndexFunc(prefixes, func(p netip.Prefix) bool { return is(p.Addr()) })
	}
	i := find(func(a netip.Addr) bool { return a == known })
	if i < 0 {
		i = find(func(a netip.Addr) bool { return a.Is4() && !isClaimed(a) })
	}
	if i < 0 {
		i = find(netip.Addr.Is4)
	}
	switch {
	case i >= 0:
		return prefixes[i].Addr(), nil
	case len(prefixes) > 0:
		return prefixes[0].Addr(), nil
	}
	return netip.Addr{}, errors.New("this node has no address on any interface that p2p.lan allows")
}

// LinkWith returns the name of the interface that has address, or "" if none does.
func LinkWith(address netip.Addr) string {
	links, err := net.Interfaces()
	if err != nil {
		return ""
	}
	for _, link := range links {
		addresses, err := link.Addrs()
		if err != nil {
			continue // the link was just removed
		}
		for _, a := range addresses {
			if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr() == address {
				return link.Name
			}
		}
	}
	return ""
}
