package sim

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"

	"github.com/muster-edge/muster/p2p/founding"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/planner"
)

// violate records an invariant violation.
func (w *world) violate(format string, args ...any) {
	if len(w.violations) < 20 {
		w.violations = append(w.violations, fmt.Sprintf("%8.3fs ", w.now.Seconds())+fmt.Sprintf(format, args...))
	}
}

// foundingOnDisk is the part of p2p/founding's persistent state that the invariants concern.
type foundingOnDisk struct {
	Attempts []struct {
		Genesis founding.Genesis  `json:"genesis"`
		Promise *founding.Promise `json:"promise"`
	} `json:"attempts"`
	Founded *founding.Certificate `json:"founded"`
	Aborted []struct {
		Site string `json:"site"`
	} `json:"aborted"`
}

// checkFounding checks the invariants after each write of a node's bootstrap state. A promise is kept until its attempt
// commits or aborts, no attempt does both, and no node bootstraps two sites.
func (w *world) checkFounding(n *node, raw []byte) {
	var state foundingOnDisk
	if err := json.Unmarshal(raw, &state); err != nil {
		w.violate("%s: decode the bootstrap state on disk: %v", n, err)
		return
	}
	for _, a := range state.Aborted {
		w.abortedSites[a.Site] = true
		if w.foundedBy[a.Site] != "" {
			w.violate("%s recorded site %s as aborted, but it was created", n, a.Site)
		}
	}
	bound := ""
	for _, a := range state.Attempts {
		if a.Promise == nil {
			continue
		}
		if bound != "" {
			w.violate("%s has two live promises", n)
		}
		bound = a.Genesis.Site
	}
	if c := state.Founded; c != nil {
		site, digest := c.Genesis.Site, c.Genesis.Digest().String()
		if w.abortedSites[site] {
			w.violate("%s created site %s, which was aborted", n, site)
		}
		if have := w.foundedBy[site]; have != "" && have != digest {
			w.violate("site %s has two genesis records", site)
		}
		w.foundedBy[site] = digest
		for _, f := range c.Genesis.Founders {
			if other := w.founderOf[f]; other != "" && other != site {
				w.violate("n%d is a founder of two sites, %s and %s", w.byID[f]+1, other, site)
			}
			w.founderOf[f] = site
		}
		if bound != "" && bound != site {
			w.violate("%s is a founder and has a live promise to another site", n)
		}
		bound = site
	}
	if before := w.promisedTo[n.index]; before != "" && before != bound && !w.abortedSites[before] {
		w.violate("%s dropped its promise to %s, which was not aborted", n, before)
	}
	w.promisedTo[n.index] = bound
}

// invariantState holds the earlier state of a site, for comparison.
type invariantState struct {
	owner map[netip.Addr]roles.NodeID
	addr  map[roles.NodeID]netip.Addr
	name  map[roles.NodeID]string
	epoch roles.Epoch
	inits map[int]roles.NodeID
}

func newInvariantState() invariantState {
	return invariantState{
		owner: map[netip.Addr]roles.NodeID{}, addr: map[roles.NodeID]netip.Addr{}, name: map[roles.NodeID]string{},
		inits: map[int]roles.NodeID{},
	}
}

// checkEntry checks the newest entry.
func (s *site) checkEntry(description string) {
	w, state := s.w, s.entries[s.head()].state
	fail := func(format string, args ...any) {
		w.violate("site %s, after %q: %s", s.id, description, fmt.Sprintf(format, args...))
	}
	// A removed member may lose its record, but its address is never reassigned.
	for id, addr := range state.Addresses {
		if owner, given := s.invariants.owner[addr]; given && owner != id {
			fail("address %s of n%d was reassigned to n%d", addr, w.byID[string(owner)]+1, w.byID[string(id)]+1)
		}
		if had, has := s.invariants.addr[id]; has && had != addr {
			fail("the address of n%d changed from %s to %s", w.byID[string(id)]+1, had, addr)
		}
		s.invariants.owner[addr], s.invariants.addr[id] = id, addr
	}
	masters, inits := 0, 0
	names := map[string]roles.NodeID{}
	for _, m := range state.Members {
		if m.Removed {
			continue
		}
		if name := state.Names[m.ID]; name != "" {
			if other, taken := names[name]; taken {
				fail("n%d and n%d are both named %s", w.byID[string(other)]+1, w.byID[string(m.ID)]+1, name)
			}
			if had := s.invariants.name[m.ID]; had != "" && had != name && state.Rows[m.ID] != name {
				fail("the name of n%d changed from %s to %s", w.byID[string(m.ID)]+1, had, name)
			}
			names[name], s.invariants.name[m.ID] = m.ID, name
		}
		role := state.Roles[m.ID]
		if role.IsMaster() {
			masters++
		}
		if role == roles.MasterInit || role == roles.Master {
			inits++
		}
	}
	if wanted := state.Policy.MasterCount(); masters > wanted {
		fail("%d masters, want %d", masters, wanted)
	}
	if inits > 1 {
		fail("%d masters initialise the cluster", inits)
	}
	s.checkEpoch(state.Epoch, fail)
}

func (s *site) checkEpoch(epoch *roles.Epoch, fail func(string, ...any)) {
	if epoch == nil {
		if s.invariants.epoch != (roles.Epoch{}) {
			fail("the cluster epoch is gone")
		}
		return
	}
	old, now := s.invariants.epoch, *epoch
	switch {
	case now.N < old.N:
		fail("epoch %d follows epoch %d", now.N, old.N)
	case now.N == old.N && old.Init != now.Init:
		fail("the init master of epoch %d changes", now.N)
	case now.N == old.N && old.CAHash != "" && old.CAHash != now.CAHash:
		fail("the CA of epoch %d changes", now.N)
	case now.N > old.N && old.CAHash != "":
		fail("epoch %d has a CA and is superseded", old.N)
	}
	s.invariants.epoch = now
}

// checkInit checks that the cluster is initialised once per epoch, by the designated master.
func (s *site) checkInit(n *node, epoch roles.Epoch) {
	id := roles.NodeID(n.id)
	if epoch.Init != id {
		s.w.violate("%s joins epoch %d before its CA is committed", n, epoch.N)
	}
	if other, done := s.invariants.inits[epoch.N]; done && other != id {
		s.w.violate("epoch %d is initialised by n%d and by %s", epoch.N, s.w.byID[string(other)]+1, n)
	}
	s.invariants.inits[epoch.N] = id
}

// checkDecision checks that a coordinator supersedes an init master only after observing it for the whole grace period
// during its own leadership.
func (s *site) checkDecision(c *node, in roles.Input, d roles.Decision) {
	if r, opens := d.(roles.OpenReplacement); opens && r.Planned {
		s.w.moves++
		masters := in.State.Masters()
		if len(masters) < 3 || slices.ContainsFunc(masters, func(id roles.NodeID) bool { return !in.IsAlive(id) }) {
			s.w.violate("%s moved a master's role without three healthy masters", c)
		}
	}
	if e, starts := d.(roles.StartEpoch); starts && e.Supersedes > 0 {
		if in.ObservedFor < planner.FormationGracePeriod {
			s.w.violate("%s superseded epoch %d after only %v as coordinator", c, e.Supersedes, in.ObservedFor)
		}
	}
}

// checkFinalState checks the settled sites: every member has a role or the planner explains why not, all replicas are
// current, and there is one cluster if Kubernetes is enabled.
func (w *world) checkFinalState() {
	for _, s := range w.siteOrder {
		if s.head() == 0 && s.coordinator < 0 {
			continue // genesis was agreed, but too few masters came up to start Raft
		}
		state := s.entries[s.head()].state
		if s.coordinator < 0 {
			w.violate("final state: site %s has no coordinator", s.id)
			continue
		}
		s.checkVoters(state)
		c := w.nodes[s.coordinator]
		in := c.input(*state)
		in.ObservedFor = c.clock() - s.leaderSince
		plan := planner.Next(in)
		if pending := state.Reassignments.Pending; len(pending) > 0 {
			w.violate("final state: site %s has not settled: %v", s.id, plan.Waiting)
		}
		for _, m := range state.Members {
			i := w.byID[string(m.ID)]
			explained := false
			for _, waiting := range plan.Waiting {
				explained = explained || waiting.Node == string(m.ID)
			}
			if row := state.Rows[m.ID]; row != "" && row != state.Names[m.ID] && !explained {
				w.violate("final state: n%d does not have the name %s, and no condition explains it", i+1, row)
			}
			if state.Roles[m.ID] == roles.None && !explained {
				w.violate("final state: n%d has no role, and no condition explains it", i+1)
			}
		}
		for _, n := range w.nodes {
			if !n.up || n.disk.site != s {
				continue
			}
			if n.disk.appliedIndex != s.head() {
				w.violate("final state: the ledger replica of %s is at index %d of "+
					"%d (server n%d)", n, n.disk.appliedIndex, s.head(), n.server+1)
			}
			if state.Policy.Kubernetes && state.Epoch != nil && state.Epoch.CAHash != "" && n.disk.caHash != "" &&
				n.ready && n.disk.caHash != state.Epoch.CAHash {
				w.violate("final state: %s runs a different cluster", n)
			}
		}
		if state.Policy.Kubernetes && (state.Epoch == nil || state.Epoch.CAHash == "") {
			w.violate("final state: site %s has no cluster", s.id)
		}
	}
}

// checkVoters checks that in the end the masters are the voters, and no replacement is incomplete.
func (s *site) checkVoters(state *roles.State) {
	if r := state.Replacement; r != nil {
		s.w.violate("final state: site %s: the replacement of n%d is stuck at %q", s.id, s.w.byID[string(r.Old)]+1, r.Step)
	}
	masters := state.Voters()
	for _, v := range s.servers {
		if i := slices.Index(masters, roles.NodeID(v.node.id)); i >= 0 && v.isVoter && s.isServing(v) {
			masters = slices.Delete(masters, i, i+1)
			continue
		}
		s.w.violate("final state: site %s: %s is still a Raft server (voter %t, registered incarnation %d, actual %d)",
			s.id, v.node, v.isVoter, v.incarnation, v.node.disk.incarnation)
	}
	for _, id := range masters {
		s.w.violate("final state: site %s: master n%d is not a voter", s.id, s.w.byID[string(id)]+1)
	}
}
