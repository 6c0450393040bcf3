package planner

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/muster-edge/muster/roles"
)

// withNetworksOf takes the networks that p does not name from the first candidate that does. A static worker's
// configuration says nothing of them, and it has to propose what the others do.
func withNetworksOf(p roles.Policy, candidates []Candidate) roles.Policy {
	for _, c := range candidates {
		if !p.Pods.IsValid() {
			p.Pods = c.Policy.Pods
		}
		if !p.Services.IsValid() {
			p.Services = c.Policy.Services
		}
	}
	return p
}

// networkConflictReason says which founder would lose its network by K3s, and what to set instead; nothing when none would.
func networkConflictReason(policy roles.Policy, founders []Candidate) string {
	for _, c := range founders {
		address, flag, network := policy.FindNetworkConflict(c.Addresses)
		if flag == "" {
			continue
		}
		message := fmt.Sprintf("%s is or reaches %s, and K3s would take %s for itself: no site is founded like this",
			roles.DisplayName(c.Hostname, c.ID), address, network)
		if free, found := findFreeNetwork(policy, founders); found {
			return fmt.Sprintf("%s; set k3s.args: [%s=%s] on all machines", message, flag, free)
		}
		return fmt.Sprintf("%s; set %s in k3s.args on all machines to a network that nobody uses", message, flag)
	}
	return ""
}

// findFreeNetwork is one for pods or services that is clear of all that the founders are on or reach.
func findFreeNetwork(policy roles.Policy, founders []Candidate) (netip.Prefix, bool) {
	for _, start := range [][4]byte{{10, 44}, {172, 20}} {
		for i := range byte(10) {
			free := netip.PrefixFrom(netip.AddrFrom4([4]byte{start[0], start[1] + i}), 16)
			_, taken := roles.FindOverlap(free, policy.KubernetesNetworks())
			for _, c := range founders {
				_, overlaps := roles.FindOverlap(free, c.LANs)
				taken = taken || overlaps || slices.ContainsFunc(c.Addresses, free.Contains)
			}
			if !taken {
				return free, true
			}
		}
	}
	return netip.Prefix{}, false
}
