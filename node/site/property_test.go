package site

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// TestPlanners_KeepGuaranteesTogether runs the role planner and the rollout planner through random faults and edits.
// Every step must be safe. Once the faults end, the site must converge, or name what a person must do.
func TestPlanners_KeepGuaranteesTogether(t *testing.T) {
	for masters := 1; masters <= 3; masters++ {
		t.Run(fmt.Sprint(masters, " masters"), rapid.MakeCheck(func(t *rapid.T) {
			s := scenarios(masters).Draw(t, "scenario").run()
			require.NoError(t, s.violation, "trace:\n%s", strings.Join(s.trace, "\n"))
		}))
	}
}

// scenario is a site and what happens to it. The first Upgraded masters have completed their part of a rollout.
type scenario struct {
	Masters, Workers, Upgraded int
	Events                     []event
}

// event happens After minutes after the previous one. Its kind decides which of the other fields apply.
type event struct {
	Kind                          string
	After, Minutes, Node, Masters int
}

// eventKinds lists the most productive kinds first, because rapid prefers those.
var eventKinds = []string{
	"masters", "lose", "prefer master", "close gate", "power cut", "prefer worker", "rename", "witness outage", "upgrade",
	"refuse join", "block drain", "close window", "node shutdown", "site shutdown", "site power cut",
}

func scenarios(masters int) *rapid.Generator[scenario] {
	return rapid.Custom(func(t *rapid.T) scenario {
		workers := rapid.SampledFrom([]int{5, 4, 3}).Draw(t, "nodes") - masters
		events := rapid.Custom(func(t *rapid.T) event {
			return event{
				Kind:    rapid.SampledFrom(eventKinds).Draw(t, "kind"),
				After:   rapid.IntRange(0, 30).Draw(t, "after"),
				Minutes: rapid.SampledFrom([]int{45, 20, 10, 2}).Draw(t, "minutes"),
				Node:    rapid.IntRange(0, masters+workers-1).Draw(t, "node"),
				Masters: rapid.SampledFrom([]int{3, 2, 1}).Draw(t, "masters"),
			}
		})
		upgraded := rapid.IntRange(0, masters).Draw(t, "upgraded")
		return scenario{masters, workers, upgraded, rapid.SliceOfN(events, 1, 15).Draw(t, "events")}
	})
}

const (
	// patience is how long the site waits for a node's change, or for the lease of a promotion that it needs.
	patience = 15 * time.Minute
	// quietTime exceeds every outage, and every timeout of the planners.
	quietTime = time.Hour
)

var closedGate = condition.WaitingForGateCheck.New()

func (c scenario) run() *simulation {
	s := newSimulation(c.Masters, c.Workers)
	for _, m := range s.machines[:c.Upgraded] {
		m.previous, m.image = m.image, newImage
		s.rollout = rollout.Apply(s.rollout, rollout.Start{Target: newImage})
	}
	s.runFor(time.Minute)
	for _, e := range c.Events {
		s.runFor(time.Duration(e.After) * time.Minute)
		s.inject(e)
	}
	s.runFor(quietTime)
	s.commitRollout(rollout.Resume{}) // a node that was away for long during its upgrade has halted the rollout
	for deadline := s.now.Add(12 * time.Hour); s.runFor(quietTime); {
		s.assert(s.now.Before(deadline), "the site does not settle")
	}
	s.checkOutcome()
	return s
}

func (s *simulation) inject(e event) {
	m, d := s.machines[e.Node], time.Duration(e.Minutes)*time.Minute
	s.log(m.id, "EVENT %s (%d minutes, %d masters)", e.Kind, e.Minutes, e.Masters)
	editRow := func(suffix string, role roles.Role) {
		s.state.Table = maps.Clone(s.state.Table)
		name := s.rowOf(m)
		row := s.state.Table[name]
		row.Role = cmp.Or(role, row.Role)
		delete(s.state.Table, name)
		s.state.Table[name+suffix] = row
	}
	switch e.Kind {
	case "lose":
		m.isLost = true
		s.powerOff(m, 0)
	case "power cut", "node shutdown", "site power cut", "site shutdown":
		isForSite := strings.HasPrefix(e.Kind, "site")
		for _, o := range s.machines {
			if o.isOnline() && (o == m || isForSite) {
				o.facts.ShutDown, o.facts.SiteShutDown = strings.HasSuffix(e.Kind, "shutdown"), e.Kind == "site shutdown"
				s.powerOff(o, d)
			}
		}
	case "witness outage":
		s.witnessUpAt = s.now.Add(d)
	case "close gate":
		s.gateOpensAt = s.now.Add(d)
	case "close window":
		s.windowOpensAt = s.now.Add(d)
	case "refuse join":
		m.joinsAt = s.now.Add(d)
	case "block drain":
		m.drainsAt = s.now.Add(d)
	case "masters":
		s.state.Policy.AdditionalMasters = e.Masters - 1
	case "upgrade":
		s.commitRollout(rollout.Start{Target: newImage})
	case "rename":
		editRow("x", roles.None)
	case "prefer master":
		editRow("", roles.Master)
	case "prefer worker":
		editRow("", roles.Worker)
	}
}

func (s *simulation) rowOf(m *machine) string {
	names := s.state.Table.Names()
	return names[slices.IndexFunc(names, func(name string) bool { return s.state.Table[name].ID == m.id })]
}

func (s *simulation) assert(holds bool, format string, args ...any) {
	if !holds && s.violation == nil {
		s.violation = fmt.Errorf(format, args...)
		s.log("", "VIOLATION: %v", s.violation)
	}
}

// checkDecision checks a new replacement, and each working node that a decision takes out of the cluster.
func (s *simulation) checkDecision(d roles.Decision, next roles.State) {
	if r, opens := d.(roles.OpenReplacement); opens {
		old := s.machine(r.Old)
		s.assert(r.Successor == "" || !old.isOnline() || !old.joinsAt.IsZero(), "a sound master is taken for failed: %s", r.Old)
		leavesNewPair := len(s.state.Masters()) == 3 && s.state.Policy.MasterCount() == 2 && s.tiebreaker().Witness == ""
		s.assert(!leavesNewPair || s.isWitnessUp(), "three masters become two without their witness")
	}
	for _, m := range s.machines {
		generation := s.state.RoleGenerations[m.id].N
		isWorking := m.isOnline() && m.facts.Ready && m.generation == generation && !s.state.Replacement.Stops(m.id)
		leaves := next.RoleGenerations[m.id].N > generation || next.Replacement.Stops(m.id)
		if !isWorking || !leaves {
			continue
		}
		lease := s.rollout.Leases[string(m.id)]
		hasDrained := lease.Kind == rollout.KindReassignment && lease.Started && m.drained == lease.Fence && m.left != lease.Fence
		_, isTransfer := d.(roles.TransferRole)
		_, isPromotion := d.(roles.Promote)
		succeedsFailedMaster := isTransfer && !s.state.Replacement.Planned
		isOverdue := isPromotion && !s.shortSince.IsZero() && s.now.Sub(s.shortSince) >= patience
		s.assert(hasDrained || succeedsFailedMaster || isOverdue, "a working node leaves without a drain under its lease: %s", m.id)
		if hasDrained {
			m.left = lease.Fence
			s.assert(s.state.Replacement == nil, "a planned change overlaps a replacement: %s", m.id)
			s.checkQuorumWithout(m)
		}
	}
}

func (s *simulation) checkLeaseStart(m *machine, lease rollout.Lease) {
	if lease.Kind == rollout.KindUpgrade {
		s.checkQuorumWithout(m)
		return
	}
	for _, o := range s.machines {
		s.assert(o == m || s.now.Sub(o.changingSince) >= patience, "two planned changes overlap: %s and %s", m.id, o.id)
	}
	m.changingSince = s.now
}

// checkQuorumWithout checks the planned stop of a node. It may cost the quorum only if no wait would have avoided that.
func (s *simulation) checkQuorumWithout(m *machine) {
	masters, wanted := len(s.state.Masters()), s.state.Policy.MasterCount()
	isWorker := func(id roles.NodeID) bool { return s.state.Roles[id] == roles.Worker }
	getsThirdVote := wanted == 2 || (wanted == 3 && len(s.state.Reassignments.Pending) > 0)
	canKeepQuorum := masters > 2 || (masters == 2 && getsThirdVote)
	if m.facts.Ready && !isWorker(m.id) && canKeepQuorum {
		s.assert(s.hasLedgerQuorum(m) && s.hasEtcdQuorum(m), "a planned stop costs the quorum: %s", m.id)
	}
}

// checkOutcome checks a site in which nothing happens any more.
func (s *simulation) checkOutcome() {
	if s.violation != nil {
		return
	}
	candidates, needsPerson := 0, false
	var lost []string
	for _, m := range s.machines {
		role := s.state.Roles[m.id]
		if m.isLost {
			lost = append(lost, string(m.id))
			// The site waits for a node that a user has shut down, or that an upgrade may have broken.
			isExpected := m.facts.ShutDown && !m.facts.SiteShutDown && role.IsMaster()
			needsPerson = needsPerson || isExpected || s.rollout.Leases[string(m.id)].Kind == rollout.KindUpgrade
		} else if role.IsMaster() || s.state.Row(m.id).Role != roles.Worker {
			candidates++
		}
	}
	if len(lost) > 0 && !s.hasLedgerQuorum(nil) {
		return // the ledger reports that, and no planner runs
	}
	unmet := s.unmetGoals()
	report := rollout.Status(s.rolloutInput())
	conditions := slices.Concat(s.plan().Waiting, report.Conditions)
	for _, progress := range report.Machines {
		conditions = append(conditions, progress.Conditions...)
	}
	lacksNodes := candidates < s.state.Policy.MasterCount()
	namesCause := func(c condition.Condition) bool {
		isAboutLost := slices.Contains(lost, c.Node) || slices.Contains(lost, c.Args["node"])
		return (isAboutLost || (lacksNodes && c.Node == "")) && c.Report(nil).Remedy.Text != ""
	}
	mayBeStuck := needsPerson || lacksNodes || (len(lost) > 0 && !s.hasEtcdQuorum(nil))
	s.assert(len(unmet) == 0 || mayBeStuck, "the site does not converge: %q; conditions: %v", unmet, conditions)
	s.assert(len(unmet) == 0 || slices.ContainsFunc(conditions, namesCause),
		"no condition with a remedy explains %q; conditions: %v", unmet, conditions)
}

// unmetGoals describes what lies between the site and its configuration, apart from the preferences that it reports.
func (s *simulation) unmetGoals() (unmet []string) {
	want := func(holds bool, goal ...any) {
		if !holds {
			unmet = append(unmet, fmt.Sprint(goal...))
		}
	}
	r := s.state.Reassignments
	want(len(s.state.Masters()) == s.state.Policy.MasterCount(), "the number of masters")
	want(s.state.Tiebreaker.IsAssigned() == s.state.NeedsTiebreaker() && !s.state.IsAwaitingTiebreaker(), "the tiebreaker")
	want(s.state.Replacement == nil, "no replacement")
	want(len(s.rollout.Leases) == 0, "no lease")
	want(r.Due.ID == "" && len(r.Pending) == 0, "no pending reassignment")
	for _, m := range s.machines {
		isMaster, preferred := s.state.Roles[m.id].IsMaster(), s.state.Row(m.id).Role
		want(isMaster == m.isVoter && isMaster == s.isServing(m.id), "the votes of ", m.id)
		if m.isLost {
			continue
		}
		isBlocked := slices.ContainsFunc(r.Blocked, func(c condition.Condition) bool { return c.Node == string(m.id) })
		want(m.facts.Ready, "the readiness of ", m.id)
		want(m.image.Digest == s.rollout.Target.Digest, "the image of ", m.id)
		want(s.state.Names[m.id] == s.rowOf(m) || isBlocked, "the name of ", m.id)
		want(preferred == roles.None || preferred.IsMaster() == isMaster || len(r.Blocked) > 0, "the role of ", m.id)
	}
	return unmet
}
