package planner

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/muster-edge/muster/roles"
)

// Candidate is a node without a site, as its facts describe it. The node that plans is one too.
type Candidate struct {
	ID       roles.NodeID
	Hostname string
	// StaticRole is None, Master or Worker.
	StaticRole roles.Role
	// JoinOnly nodes never found a site and do not count.
	JoinOnly bool
	// LANs are the networks of the node's own interfaces.
	LANs []netip.Prefix
	// Addresses are the node's own, and those that its configuration names: they must stay within reach.
	Addresses []netip.Addr
	Policy    roles.Policy
	// Conflict says that two live machines hold the node's key. It does not count either.
	Conflict bool
}

// Founding is what all founders promise.
type Founding struct {
	Founders, Masters []roles.NodeID // sorted by ID
	// Policy is the one that all founders carry, with its Range set to the chosen one.
	Policy roles.Policy
	Range  netip.Prefix
}

// PlanFounding returns what the candidates would found together, or else sentences that say what is missing. It
// depends on the candidates alone: nodes that see each other propose the same, whoever proposes and in whatever
// order they were seen.
//
// All that are here found, not just as many as must be: who is there at the beginning need not join. Masters are nodes
// with that static role first, never static workers, and otherwise the lowest IDs, which are random. Nobody founds
// while the policies of the candidates differ: to go on with those that agree would make two sites of one.
func PlanFounding(self roles.NodeID, candidates []Candidate) (Founding, []string) {
	eligible, exclusions := eligibleCandidates(candidates)
	own := slices.IndexFunc(eligible, func(c Candidate) bool { return c.ID == self })
	if own < 0 {
		return Founding{}, []string{notFounderReason(self, candidates)}
	}
	policy := withNetworksOf(eligible[own].Policy, eligible)
	eligible[own].Policy = policy
	if err := policy.Validate(); err != nil {
		return Founding{}, []string{fmt.Sprintf("this node's policy is impossible: %s",
			strings.ReplaceAll(err.Error(), "\n", "; "))}
	}
	if mismatches := policyMismatches(eligible[own], eligible); len(mismatches) > 0 {
		return Founding{}, mismatches
	}
	if missing := policy.FoundingSize() - len(eligible); missing > 0 {
		return Founding{}, append([]string{tooFewNodesReason(policy, eligible, missing)}, exclusions...)
	}

	masters, reason := chooseMasters(policy, eligible)
	if reason != "" {
		return Founding{}, append([]string{reason}, exclusions...)
	}
	founders := chooseFounders(masters, eligible)
	if !slices.ContainsFunc(founders, func(c Candidate) bool { return c.ID == self }) {
		return Founding{}, []string{
			fmt.Sprintf("%d other nodes found the site, the most that can: this node joins it then", roles.MaxFounders),
		}
	}
	if reason := networkConflictReason(policy, founders); reason != "" {
		return Founding{}, []string{reason}
	}
	chosen, reason := chooseRange(policy, founders)
	if reason != "" {
		return Founding{}, []string{reason}
	}
	policy.Range = chosen
	return Founding{
		Founders: sortedIDs(founders), Masters: sortedIDs(masters), Policy: policy.WithoutCredentials(), Range: chosen,
	}, nil
}

// eligibleCandidates returns those that may found, sorted by ID, and a sentence for each that may not. An ID listed
// twice is a key with two holders.
func eligibleCandidates(candidates []Candidate) (eligible []Candidate, exclusions []string) {
	sorted := slices.SortedFunc(slices.Values(candidates), func(a, b Candidate) int { return cmp.Compare(a.ID, b.ID) })
	for i, c := range sorted {
		twice := i > 0 && sorted[i-1].ID == c.ID || i+1 < len(sorted) && sorted[i+1].ID == c.ID
		switch {
		case c.Conflict || twice:
			exclusions = append(exclusions, fmt.Sprintf("%s does not count: two live machines hold its key",
				roles.DisplayName(c.Hostname, c.ID)))
		case c.JoinOnly:
			exclusions = append(exclusions, fmt.Sprintf("%s does not count: it is join_only", roles.DisplayName(c.Hostname, c.ID)))
		default:
			eligible = append(eligible, c)
		}
	}
	return eligible, slices.Compact(exclusions)
}

func notFounderReason(self roles.NodeID, candidates []Candidate) string {
	for _, c := range candidates {
		switch {
		case c.ID != self:
		case c.JoinOnly && !c.Conflict:
			return "this node is join_only: it waits for a site that others found"
		default:
			return "another live machine holds this node's key: end one of them, or give one a new identity"
		}
	}
	return "this node's own facts are not published yet"
}

// policyMismatches compares all policies with the planning node's own.
func policyMismatches(own Candidate, eligible []Candidate) []string {
	var messages []string
	for _, c := range eligible {
		if diffs := c.Policy.Diff(own.Policy); len(diffs) > 0 {
			messages = append(messages, fmt.Sprintf(
				"%s wants another site than this node: %s; correct one of the two configurations",
				roles.DisplayName(c.Hostname, c.ID), strings.Join(diffs, ", ")))
		}
	}
	return messages
}

func tooFewNodesReason(policy roles.Policy, eligible []Candidate, missing int) string {
	reason := fmt.Sprintf("minimum_nodes is %d", policy.MinimumNodes)
	if policy.MasterCount() > policy.MinimumNodes {
		reason = fmt.Sprintf("%s are wanted", pluralize(policy.MasterCount(), "master"))
	}
	return fmt.Sprintf("%s must come to found the site: %d of %d here, %s (%s)",
		pluralize(missing, "more node"), len(eligible), policy.FoundingSize(), roles.JoinNames(hostnames(eligible)), reason)
}

// chooseMasters returns exactly policy.MasterCount() of the eligible, or why not.
func chooseMasters(policy roles.Policy, eligible []Candidate) ([]Candidate, string) {
	var masters, others []Candidate
	for _, c := range eligible {
		switch {
		case c.StaticRole == roles.Master:
			masters = append(masters, c)
		case c.StaticRole == roles.None && policy.Auto:
			others = append(others, c)
		}
	}
	if masters = append(masters, others...); len(masters) >= policy.MasterCount() {
		return masters[:policy.MasterCount()], ""
	}
	cause := "the others are static workers"
	if !policy.Auto {
		cause = "the others have no static role master, and automatic roles are off"
	}
	return nil, fmt.Sprintf("%s wanted, but of the %s here %d can be one (%s): %s",
		pluralize(policy.MasterCount(), "master"), pluralize(len(eligible), "node"), len(masters), roles.JoinNames(hostnames(masters)), cause)
}

// chooseFounders returns the masters and as many others as there is room for.
func chooseFounders(masters, eligible []Candidate) []Candidate {
	founders := slices.Clone(masters)
	for _, c := range eligible {
		master := slices.ContainsFunc(masters, func(m Candidate) bool { return m.ID == c.ID })
		if !master && len(founders) < roles.MaxFounders {
			founders = append(founders, c)
		}
	}
	return founders
}

// meshRanges are what genesis chooses from, in order. They are spread over all three private blocks, because a router
// that hands out 10.0.0.0/8 takes the whole first one, and stay off what home routers and Docker use by default. The
// last is shared address space (RFC 6598), which some carriers use on their side.
var meshRanges = []netip.Prefix{
	netip.MustParsePrefix("10.1.0.0/16"),
	netip.MustParsePrefix("10.101.0.0/16"),
	netip.MustParsePrefix("10.201.0.0/16"),
	netip.MustParsePrefix("172.30.0.0/16"),
	netip.MustParsePrefix("172.27.0.0/16"),
	netip.MustParsePrefix("192.168.208.0/20"),
	netip.MustParsePrefix("100.101.0.0/16"),
}

// chooseRange returns the policy's range, or the first of meshRanges that is clear of every founder's networks, of what
// founders are told to reach, of the virtual address, and of Kubernetes's networks.
func chooseRange(policy roles.Policy, founders []Candidate) (netip.Prefix, string) {
	overlaps := func(r netip.Prefix) string {
		if taken, found := roles.FindOverlap(r, policy.KubernetesNetworks()); found {
			return fmt.Sprintf("range %s overlaps %s, which K3s uses for pods or services", r, taken)
		}
		if r.Contains(policy.VIP) {
			return fmt.Sprintf("range %s has the virtual address %s", r, policy.VIP)
		}
		for _, c := range founders {
			if lan, found := roles.FindOverlap(r, c.LANs); found {
				return fmt.Sprintf("range %s overlaps %s, a network of %s", r, lan, roles.DisplayName(c.Hostname, c.ID))
			}
			if i := slices.IndexFunc(c.Addresses, r.Contains); i >= 0 {
				return fmt.Sprintf("range %s has the address %s, which %s is told to reach",
					r, c.Addresses[i], roles.DisplayName(c.Hostname, c.ID))
			}
		}
		return ""
	}
	if policy.Range.IsValid() {
		if reason := overlaps(policy.Range); reason != "" {
			return netip.Prefix{}, reason + ": choose another range, or leave it out"
		}
		return policy.Range, ""
	}
	var reason string
	for _, r := range meshRanges {
		if reason = overlaps(r); reason == "" {
			return r, ""
		}
	}
	return netip.Prefix{}, fmt.Sprintf("no mesh range is clear of the founders' networks (the last tried: %s): set one",
		reason)
}

func sortedIDs(candidates []Candidate) []roles.NodeID {
	ids := make([]roles.NodeID, len(candidates))
	for i, c := range candidates {
		ids[i] = c.ID
	}
	slices.Sort(ids)
	return ids
}

func hostnames(candidates []Candidate) []string {
	return roles.SortedNames(candidates, func(c Candidate) string { return roles.DisplayName(c.Hostname, c.ID) })
}
