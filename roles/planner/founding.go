package planner

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// Candidate describes a node that has no site yet, based on its facts. The planning node is a candidate too.
type Candidate struct {
	ID       roles.NodeID
	Hostname string
	// StaticRole is None, Master or Worker.
	StaticRole roles.Role
	// Row names the row that selects the node in its own copy of the table, if any. RowRole is that row's role.
	Row     string
	RowRole roles.Role
	// JoinOnly nodes never bootstrap a site, and are not counted towards the minimum.
	JoinOnly bool
	// LANs are the networks of the node's own interfaces.
	LANs []netip.Prefix
	// Addresses are the node's own addresses and those in its configuration. They must remain reachable.
	Addresses []netip.Addr
	// Routes are other networks and hosts that the node uses. A default mesh range avoids them.
	Routes []netip.Prefix
	Policy roles.Policy
	// Conflict means that two live machines use the node's key. Such a node is not counted towards the minimum.
	Conflict bool
}

// Founding is the content of the genesis record, which every initial member must accept.
type Founding struct {
	Founders, Masters []roles.NodeID // sorted by ID
	// Policy is the policy that all initial nodes share, with Range set to the chosen mesh range.
	Policy roles.Policy
	Range  netip.Prefix
}

// PlanFounding returns the site that the candidates would found, or conditions that explain what is missing. The result
// depends only on the set of candidates, so nodes that see each other propose the same record.
//
// Only a few candidates become founders (see founderLimit), and the others enrol afterwards. The networks and policies
// of all of them count. Masters are chosen first from nodes that prefer that role and then by lowest ID, which is
// random; nodes that prefer to be workers are never chosen.
//
// No site is founded while policies differ, because proceeding with the nodes
// that agree would split the site in two.
func PlanFounding(self roles.NodeID, candidates []Candidate) (Founding, condition.List) {
	eligible, exclusions := eligibleCandidates(candidates)
	own := slices.IndexFunc(eligible, func(c Candidate) bool { return c.ID == self })
	if own < 0 {
		return Founding{}, notFounderReason(self, candidates).List()
	}
	policy := withNetworksOf(eligible[own].Policy, eligible)
	eligible[own].Policy = policy
	if err := policy.Validate(); err != nil {
		return Founding{}, invalidPolicy(err).List()
	}
	if mismatches := policyMismatches(eligible[own], eligible); len(mismatches) > 0 {
		return Founding{}, mismatches
	}
	if missing := policy.FoundingSize() - len(eligible); missing > 0 {
		tooFew := condition.TooFewNodes.New("required", policy.FoundingSize(), "minimum", policy.MinimumNodes,
			"masters", policy.MasterCount(), "names", displayNames(eligible), "missing", missing)
		return Founding{}, append(tooFew.List(), exclusions...)
	}

	masters, reason := chooseMasters(policy, eligible)
	if !reason.IsZero() {
		return Founding{}, append(reason.List(), exclusions...)
	}
	founders := chooseFounders(masters, eligible, founderLimit(policy))
	if !slices.ContainsFunc(founders, func(c Candidate) bool { return c.ID == self }) {
		return Founding{}, condition.FounderLimitReached.New("names", displayNames(masters)).List()
	}
	if reason := networkConflictReason(policy, eligible); !reason.IsZero() {
		return Founding{}, reason.List()
	}
	chosen, conflicts := chooseRange(policy, eligible)
	if len(conflicts) > 0 {
		return Founding{}, conflicts
	}
	policy.Range = chosen
	return Founding{
		Founders: sortedIDs(founders), Masters: sortedIDs(masters), Policy: policy.WithoutCredentials(), Range: chosen,
	}, nil
}

// eligibleCandidates returns the eligible candidates, sorted by ID, and a condition for each excluded one. A duplicate
// ID means that two machines hold one key.
func eligibleCandidates(candidates []Candidate) (eligible []Candidate, exclusions condition.List) {
	sorted := slices.SortedFunc(slices.Values(candidates), func(a, b Candidate) int { return cmp.Compare(a.ID, b.ID) })
	for i, c := range sorted {
		sameAsPrevious := i > 0 && sorted[i-1].ID == c.ID
		sameAsNext := i+1 < len(sorted) && sorted[i+1].ID == c.ID
		switch {
		case c.Conflict, sameAsPrevious, sameAsNext:
			exclusions = append(exclusions, condition.TypeIdentityConflict.Warning(
				"{name} is excluded from the site bootstrap, because two running machines use its identity key.",
				"name", c.displayName()))
		case c.JoinOnly:
			exclusions = append(exclusions, condition.TypeSiteForming.Pending(
				"{name} is excluded from the site bootstrap, because it is join_only.", "name", c.displayName()))
		default:
			eligible = append(eligible, c)
		}
	}
	return eligible, slices.CompactFunc(exclusions, condition.Condition.Equal)
}

func notFounderReason(self roles.NodeID, candidates []Candidate) condition.Condition {
	for _, c := range candidates {
		switch {
		case c.ID != self:
		case c.JoinOnly && !c.Conflict:
			return condition.TypeSiteForming.Pending(
				"The node is join_only, so it is waiting for other nodes to bootstrap a site.")
		default:
			return condition.IdentityConflict.New()
		}
	}
	return condition.FactsPending.New()
}

// policyMismatches compares all policies with the planning node's own.
func policyMismatches(own Candidate, eligible []Candidate) (mismatches condition.List) {
	for _, c := range eligible {
		if diffs := c.Policy.Diff(own.Policy); len(diffs) > 0 {
			mismatches = append(mismatches, condition.PolicyMismatch.New("name", c.displayName(), "differences", diffs))
		}
	}
	return mismatches
}

// chooseMasters returns exactly policy.MasterCount() candidates, or the reason why it cannot.
func chooseMasters(policy roles.Policy, eligible []Candidate) ([]Candidate, condition.Condition) {
	var listed, masters, others []Candidate
	matches := map[string]int{}
	for _, c := range eligible {
		matches[c.Row]++
	}
	for _, c := range eligible {
		switch hasRow := matches[c.Row] == 1; {
		case hasRow && c.RowRole == roles.Master:
			listed = append(listed, c)
		case hasRow && c.RowRole == roles.Worker:
		case c.StaticRole == roles.Master:
			masters = append(masters, c)
		case c.StaticRole == roles.None && policy.Auto:
			others = append(others, c)
		}
	}
	if masters = slices.Concat(listed, masters, others); len(masters) >= policy.MasterCount() {
		return masters[:policy.MasterCount()], condition.Condition{}
	}
	names := roles.JoinNames(displayNames(masters))
	if !policy.Auto {
		return nil, condition.TypeSiteForming.Pending("Only {eligible} of {required} required masters are present ({names}). "+
			"The other nodes do not have the static role master, and p2p.auto.enable is false. Nodes present: {present}.",
			"required", policy.MasterCount(), "eligible", len(masters), "names", names, "present", len(eligible))
	}
	return nil, condition.TypeSiteForming.Pending("Only {eligible} of {required} required masters are present ({names}). "+
		"The other nodes have the static role worker. Nodes present: {present}.",
		"required", policy.MasterCount(), "eligible", len(masters), "names", names, "present", len(eligible))
}

// usualFounders is the number of founders if the policy requires no more. Each must store a promise, so a single slow
// one delays the site.
const usualFounders = 5

// founderLimit returns the largest number of founders. Under [roles.JoinApproval], a machine that is not on a master's
// link can join without an admin only as a founder, so all that are present become founders.
func founderLimit(policy roles.Policy) int {
	if policy.Join == roles.JoinApproval {
		return roles.MaxFounders
	}
	return max(policy.FoundingSize(), usualFounders)
}

// chooseFounders returns the site's initial nodes: the masters and other candidates, up to limit in total.
func chooseFounders(masters, eligible []Candidate, limit int) []Candidate {
	founders := slices.Clone(masters)
	for _, c := range eligible {
		master := slices.ContainsFunc(masters, func(m Candidate) bool { return m.ID == c.ID })
		if !master && len(founders) < limit {
			founders = append(founders, c)
		}
	}
	return founders
}

// chooseRange returns the policy's range, or else the first default range that overlaps none of the founders' networks,
// routes and addresses, the virtual IP, or the Kubernetes networks. A configured range may overlap routes, because a
// machine may have a route to every private network.
func chooseRange(policy roles.Policy, founders []Candidate) (netip.Prefix, condition.List) {
	if r := policy.Range; r.IsValid() {
		if conflict := rangeConflict(r, policy, founders); !conflict.IsZero() {
			return netip.Prefix{}, condition.List{condition.MeshRangeRejected.New("range", r), conflict}
		}
		return r, nil
	}
	var last netip.Prefix
	var conflict condition.Condition
	for _, last = range roles.DefaultMeshRanges {
		if conflict = rangeConflict(last, policy, founders); conflict.IsZero() {
			conflict = routeConflict(last, founders)
		}
		if conflict.IsZero() {
			return last, nil
		}
	}
	return netip.Prefix{}, condition.List{condition.NoMeshRange.New("range", last), conflict}
}

// routeConflict returns a condition if r overlaps a route of one of the initial nodes.
func routeConflict(r netip.Prefix, founders []Candidate) condition.Condition {
	for _, c := range founders {
		if route, found := roles.FindOverlap(r, c.Routes); found {
			return condition.RangeOverlapsLAN.New("range", r, "network", route, "name", c.displayName())
		}
	}
	return condition.Condition{}
}

// rangeConflict returns why r cannot be the mesh range, if it cannot.
func rangeConflict(r netip.Prefix, policy roles.Policy, founders []Candidate) condition.Condition {
	if taken, found := roles.FindOverlap(r, policy.KubernetesNetworks()); found {
		return condition.RangeOverlapsCluster.New("range", r, "network", taken)
	}
	if r.Contains(policy.VIP) {
		return condition.RangeContainsVIP.New("range", r, "address", policy.VIP)
	}
	for _, c := range founders {
		if lan, found := roles.FindOverlap(r, c.LANs); found {
			return condition.RangeOverlapsLAN.New("range", r, "network", lan, "name", c.displayName())
		}
		if i := slices.IndexFunc(c.Addresses, r.Contains); i >= 0 {
			return condition.RangeContainsAddress.New("range", r, "address", c.Addresses[i], "name", c.displayName())
		}
	}
	return condition.Condition{}
}

func sortedIDs(candidates []Candidate) []roles.NodeID {
	ids := make([]roles.NodeID, len(candidates))
	for i, c := range candidates {
		ids[i] = c.ID
	}
	slices.Sort(ids)
	return ids
}

func (c Candidate) displayName() string { return roles.DisplayName(c.Hostname, c.ID) }

func displayNames(candidates []Candidate) []string {
	return roles.SortedNames(candidates, Candidate.displayName)
}
