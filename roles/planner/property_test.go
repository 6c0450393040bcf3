package planner

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// This test drives a site through crashes, partitions, late joins, returns, removals and coordinator changes, with
// plans committed fully, partly, late and twice. It checks the safety invariants after every step, and finally that the
// undisturbed site converges on its policy.
func TestPlanner_KeepsGuaranteesUnderRandomFaults(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		h := foundRandomSite(t, randomPolicy().Draw(t, "policy"))
		t.Repeat(h.actions())
		h.settle(t)
	})
}

// This test starts just after the cluster is initialised, which few random histories reach.
func TestPlanner_KeepsGuaranteesWhileControlPlaneForms(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		policy := randomPolicy().Draw(t, "policy")
		policy.HA, policy.Kubernetes, policy.Auto = true, true, true
		policy.AdditionalMasters = rapid.SampledFrom([]int{1, 2, 2, 4}).Draw(t, "masters")
		h := foundRandomSite(t, policy)
		h.commitPlan(t)
		if h.state.Epoch != nil {
			h.startKubernetes(t, h.state.Epoch.Init)
			h.commit(t)
		}
		t.Repeat(h.actions())
		h.settle(t)
	})
}

// This test loses one of two masters that have no worker. The other's way to being the only master is interrupted at
// any step by a random history.
func TestPlanner_KeepsGuaranteesForLoneSurvivor(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		policy := randomPolicy().Draw(t, "policy")
		policy.HA, policy.Auto, policy.DynamicRoles = true, true, true
		policy.AdditionalMasters, policy.MinimumNodes = 1, 2
		h := foundSite(t, policy, 0)
		h.settle(t)
		h.newCoordinator(t)
		h.loseMaster(t)
		steps := []func(*rapid.T){h.commitPlan, h.executeNow, h.executeNow, h.commitPlan, func(*rapid.T) { h.clear() }}
		if !policy.Kubernetes {
			steps = steps[3:]
		}
		count := rapid.IntRange(0, len(steps)).Draw(t, "steps")
		for _, step := range steps[:count] {
			step(t)
			h.check(t)
		}
		if count == len(steps) {
			require.Equal(t, []roles.NodeID{h.coordinator}, h.state.Masters())
			require.False(t, h.state.Tiebreaker.IsAssigned())
			require.LessOrEqual(t, len(h.etcd), 1)
		}
		if rapid.Bool().Draw(t, "returns at once") {
			h.settle(t)
			require.Len(t, h.state.Masters(), 2)
			require.Equal(t, 1, h.state.TiebreakerVotes())
			return
		}
		t.Repeat(h.actions())
		h.settle(t)
	})
}

func (h *stateMachine) actions() map[string]func(*rapid.T) {
	return map[string]func(*rapid.T){
		"kill":            h.kill,
		"damage":          h.corruptMaster,
		"boot":            h.boot,
		"cut":             h.partition,
		"rejoin":          h.rejoinOne,
		"wait":            h.wait,
		"new coordinator": h.newCoordinator,
		"plan":            h.commitPlan,
		"plan in part":    h.commitPartialPlan,
		"plan for later":  h.deferPlan,
		"late plan":       h.commitDeferredPlan,
		"join":            h.join,
		"hear":            h.observe,
		"conflict":        h.conflict,
		"remove":          h.removeOne,
		"revoke":          h.revokeOne,
		"other number":    h.changeMasters,
		"lose init":       h.loseInit,
		"recover":         h.recoverLedger,
		"lease":           h.toggleLease,
		"edit table":      h.editTable,
		"drain":           func(*rapid.T) { h.stepLease() },
		"volume":          func(t *rapid.T) { h.nodes[rapid.SampledFrom(h.ids()).Draw(t, "machine")].volumes = true },
		"lose master":     h.loseMaster,
		"strand etcd":     h.strandSurvivor,
		"ask":             h.requestChange,
		"execute":         h.executeNow,
		"look":            h.deferExecution,
		"late executor":   h.executeDeferred,
		"clear":           func(*rapid.T) { h.clear() },
		"admit":           func(*rapid.T) { h.admit() },
		"tiebreaker":      func(*rapid.T) { h.stepTiebreaker() },
		"toggle witness":  func(*rapid.T) { h.witnessDown = !h.witnessDown },
		"start":           h.start,
		"start all":       h.startAll,
		"commit CA":       h.commit,
		"":                h.check,
	}
}

// stateMachine is a simulated site with the history needed to check its invariants.
type stateMachine struct {
	*simulation
	serial             int
	deferredPlans      []roles.Decision
	deferredExecutions []roles.Replacement // read by executors that may act at any later time

	generation map[roles.NodeID]int
	maxMasters int // the highest master count ever configured

	owner map[netip.Addr]roles.NodeID
	addr  map[roles.NodeID]netip.Addr
	name  map[roles.NodeID]string
	role  map[roles.NodeID]roles.Role
	epoch roles.Epoch
	inits map[int]roles.NodeID // init master by epoch
}

func foundRandomSite(t *rapid.T, policy roles.Policy) *stateMachine {
	return foundSite(t, policy, rapid.IntRange(0, 6).Draw(t, "others"))
}

// foundSite founds a site of some random machines, and as many more as the policy requires.
func foundSite(t *rapid.T, policy roles.Policy, others int) *stateMachine {
	h := &stateMachine{
		simulation: newSimulation(), owner: map[netip.Addr]roles.NodeID{}, addr: map[roles.NodeID]netip.Addr{},
		generation: map[roles.NodeID]int{}, name: map[roles.NodeID]string{}, role: map[roles.NodeID]roles.Role{},
		inits: map[int]roles.NodeID{},
	}
	for range others {
		h.powerOn(h.randomMachine(t, policy))
	}
	static := roles.None
	if !policy.Auto {
		static = roles.Master
	}
	for range policy.FoundingSize() {
		h.powerOn(Candidate{ID: h.newID(t), StaticRole: static, Policy: policy})
		for _, id := range h.upIDs() { // only some machines are founders, and the newest need not be one
			if founding, reason := PlanFounding(id, h.visible()); len(reason) == 0 {
				h.found(founding)
				return h
			}
		}
	}
	require.FailNow(t, "enough machines do not found a site")
	return nil
}

func randomPolicy() *rapid.Generator[roles.Policy] {
	return rapid.Custom(func(t *rapid.T) roles.Policy {
		p := roles.DefaultPolicy()
		p.HA = rapid.Bool().Draw(t, "ha")
		if p.HA {
			p.AdditionalMasters = rapid.SampledFrom([]int{0, 1, 2, 2, 4}).Draw(t, "master_nodes")
		}
		p.Witness = "witness1-x@192.0.2.9:4849" // only two masters use it
		p.VIP = rapid.SampledFrom([]netip.Addr{{}, netip.MustParseAddr("10.1.0.100")}).Draw(t, "vip")
		p.MinimumNodes = rapid.IntRange(1, 5).Draw(t, "minimum_nodes")
		p.Auto = rapid.IntRange(0, 4).Draw(t, "auto") > 0
		p.DynamicRoles = rapid.IntRange(0, 4).Draw(t, "dynamic_roles") > 0
		p.ReplaceAfter = rapid.SampledFrom([]time.Duration{20 * time.Second, 2 * time.Minute}).Draw(t, "replace_after")
		p.Kubernetes = rapid.IntRange(0, 4).Draw(t, "kubernetes") > 0
		return p
	})
}

// newID returns an ID whose order is independent of the join order.
func (h *stateMachine) newID(t *rapid.T) roles.NodeID {
	h.serial++
	return roles.NodeID(fmt.Sprintf("12D3KooW%02d%04d", rapid.IntRange(0, 99).Draw(t, "id"), h.serial))
}

func (h *stateMachine) randomMachine(t *rapid.T, policy roles.Policy) Candidate {
	c := Candidate{ID: h.newID(t), Policy: policy}
	c.Hostname = rapid.SampledFrom([]string{"", "localhost", "kairos", "kairos.lan", "Box_1", strings.Repeat("x", 80)}).
		Draw(t, "hostname")
	static := []roles.Role{roles.None, roles.None, roles.None, roles.Master, roles.Worker}
	c.StaticRole = rapid.SampledFrom(static).Draw(t, "static role")
	c.LANs = []netip.Prefix{netip.MustParsePrefix(rapid.SampledFrom([]string{
		"192.168.1.0/24", "192.168.1.0/24", "10.187.0.0/24", "10.173.3.0/24", "fd00::/64",
	}).Draw(t, "lan"))}
	if router, err := roles.AddressAt(c.LANs[0], rapid.Uint64Range(1, 8).Draw(t, "router")); err == nil {
		c.Addresses = []netip.Addr{router}
	}
	return c
}

func (h *stateMachine) pick(t *rapid.T, which func(id roles.NodeID, m *simNode) bool) roles.NodeID {
	ids := slices.DeleteFunc(h.ids(), func(id roles.NodeID) bool { return !which(id, h.nodes[id]) })
	if len(ids) == 0 {
		t.Skip("there is no such machine")
	}
	return rapid.SampledFrom(ids).Draw(t, "machine")
}

func (h *stateMachine) kill(t *rapid.T) {
	h.setUp(h.pick(t, func(_ roles.NodeID, m *simNode) bool { return m.up }), false)
}

// lose kills or partitions a machine.
func (h *stateMachine) lose(t *rapid.T, id roles.NodeID) {
	if rapid.Bool().Draw(t, "killed") {
		h.setUp(id, false)
	} else {
		h.isolate(id)
	}
}

// loseInit makes the init master unreachable for the grace period, as observed by another coordinator.
func (h *stateMachine) loseInit(t *rapid.T) {
	if h.state.Epoch == nil {
		t.Skip("nobody initialises")
	}
	h.loseDuringFormation(t, h.state.Epoch.Init)
}

// loseDuringFormation loses a machine for the grace period, and elects a coordinator if there is a candidate. It never
// skips: rapid drops skipped actions when it shrinks a failure, so they must not change the state.
func (h *stateMachine) loseDuringFormation(t *rapid.T, id roles.NodeID) {
	h.lose(t, id)
	if slices.ContainsFunc(h.ids(), h.canCoordinate) {
		h.newCoordinator(t)
		h.now += FormationGracePeriod
	}
}

func (h *stateMachine) boot(t *rapid.T) {
	h.setUp(h.pick(t, func(_ roles.NodeID, m *simNode) bool { return !m.up }), true)
}

func (h *stateMachine) partition(t *rapid.T) {
	h.isolate(h.pick(t, func(_ roles.NodeID, m *simNode) bool { return !m.partitioned }))
}

func (h *stateMachine) rejoinOne(t *rapid.T) {
	h.rejoin(h.pick(t, func(_ roles.NodeID, m *simNode) bool { return m.partitioned }))
}

func (h *stateMachine) wait(t *rapid.T) {
	h.now += time.Duration(rapid.IntRange(1, 90).Draw(t, "seconds")) * time.Second
}

func (h *stateMachine) newCoordinator(t *rapid.T) {
	h.becomeLeader(h.pick(t, func(id roles.NodeID, _ *simNode) bool { return h.canCoordinate(id) }))
}

func (h *stateMachine) canCoordinate(id roles.NodeID) bool {
	role := h.state.Roles[id]
	isVoter := role.IsMaster() || (role == roles.None && slices.Contains(h.state.FoundingMasters, id))
	return isVoter && h.state.IsMember(id) && h.inService(id)
}

// next returns the coordinator's plan, after checking the properties of every plan.
func (h *stateMachine) next(t *rapid.T) []roles.Decision {
	if !h.inService(h.coordinator) {
		t.Skip("there is no coordinator")
	}
	in := h.input()
	before := fmt.Sprintf("%+v", in)
	plan := Next(in)
	require.Equal(t, before, fmt.Sprintf("%+v", in), "Next changes its input")
	slices.Reverse(in.State.Members)
	slices.Reverse(in.State.FoundingMasters)
	require.Equal(t, plan, Next(in), "Next depends on an order")

	at := *h.state
	for _, d := range plan.Decisions {
		before := at
		at = roles.Apply(at, d)
		h.checkPairRules(t, before, at, d)
		switch d := d.(type) {
		case roles.StartEpoch:
			if d.Supersedes > 0 {
				h.checkGone(t, before)
			}
			require.True(t, h.inService(d.Init) || d.Supersedes == 0, "a dead master takes over")
			require.False(t, h.nodes[d.Init].Conflict, "planned with an identity conflict")
		case roles.AssignAddress:
			require.False(t, h.nodes[d.ID].Conflict, "planned with an identity conflict")
		case roles.AssignRole:
			require.False(t, h.nodes[d.ID].Conflict && d.Role != roles.MasterHA, "planned with an identity conflict")
		case roles.OpenReplacement:
			h.checkReplacement(t, before, d.Replacement)
		case roles.Rename:
			hasNode := before.CAHash() != "" && h.state.Names[d.ID] != ""
			require.False(t, hasNode && h.nodes[d.ID].volumes, "renamed with a local volume")
			if takesOver := slices.Contains(slices.Collect(maps.Values(before.RemovedNames)), d.Name); !takesOver {
				h.checkReassignment(t, before, d.ID, "")
			}
		case roles.CancelReplacement:
			h.checkCancellation(t, before)
		case roles.Promote:
			isRestarting := h.nodes[d.ID].lease && before.Reassignments.Due.ID != d.ID
			require.True(t, h.inService(d.ID) && !h.nodes[d.ID].Conflict && !isRestarting, "promoted while it is away")
			require.True(t, d.ID == h.drained || !h.runsPods(before, d.ID), "a working node is promoted without a drain")
			require.True(t, before.Policy.DynamicRoles && before.Policy.HA, "promoted though nobody may be")
		case roles.TransferRole:
			if d.Successor != "" && d.Successor != d.Old {
				require.True(t, h.inService(d.Successor) && !h.nodes[d.Successor].Conflict, "a dead successor")
			}
		}
	}
	return plan.Decisions
}

// checkGone checks that an epoch is superseded only after the current coordinator has itself seen the init master
// unreachable for long enough.
func (h *stateMachine) checkGone(t *rapid.T, state roles.State) {
	id := state.Epoch.Init
	if m, known := state.Member(id); !known || m.Removed || state.Roles[id] == roles.Worker {
		return
	}
	if state.Roles[id] == roles.None && state.Policy.MasterCount() < h.maxMasters {
		return // it lost its slot, and cannot have started without a role
	}
	require.False(t, h.inService(id), "a live init master is superseded")
	watched := h.now - max(h.leaderSince, h.lastSeen[id])
	require.GreaterOrEqual(t, watched, FormationGracePeriod, "an init master is superseded too early")
}

func (h *stateMachine) commitPlan(t *rapid.T) {
	decisions := h.next(t)
	requireMutationsMatchApply(t, *h.state, decisions)
	requireAllowed(t, *h.state, h.coordinator, decisions)
	h.apply(decisions...)
	require.Empty(t, Next(h.input()).Decisions, "a plan that is committed leaves something to decide")
}

func (h *stateMachine) commitPartialPlan(t *rapid.T) {
	decisions := h.next(t)
	for _, d := range decisions[:rapid.IntRange(0, len(decisions)).Draw(t, "committed")] {
		h.apply(d)
		h.check(t) // any prefix of a plan can be the final state
	}
}

// deferPlan saves a plan that may commit at any later time, even twice, as if its proposer had lost leadership.
func (h *stateMachine) deferPlan(t *rapid.T) {
	h.deferredPlans = append(h.deferredPlans, h.next(t)...)
}

func (h *stateMachine) commitDeferredPlan(t *rapid.T) {
	if len(h.deferredPlans) == 0 {
		t.Skip("nothing is late")
	}
	h.apply(rapid.SliceOfN(rapid.SampledFrom(h.deferredPlans), 1, 5).Draw(t, "late")...)
}

func (h *stateMachine) join(t *rapid.T) {
	if h.serial > 25 {
		t.Skip("enough machines")
	}
	c := h.randomMachine(t, h.state.Policy)
	h.joined++
	h.powerOn(c)
	h.enrol(c.ID)
	if rapid.Bool().Draw(t, "unheard") {
		delete(h.observed, c.ID)
	}
}

func (h *stateMachine) observe(t *rapid.T) {
	h.observed[h.pick(t, func(id roles.NodeID, m *simNode) bool { return !h.observed[id] && h.inService(id) })] = true
}

func (h *stateMachine) conflict(t *rapid.T) {
	m := h.nodes[h.pick(t, func(roles.NodeID, *simNode) bool { return true })]
	m.Conflict = !m.Conflict
}

func (h *stateMachine) removeOne(t *rapid.T) {
	if h.lacksData() || rapid.IntRange(0, 3).Draw(t, "rarely") > 0 {
		t.Skip("not this time")
	}
	h.remove(h.pick(t, func(id roles.NodeID, _ *simNode) bool { return id != h.coordinator }))
}

// revokeOne revokes a machine that is not an etcd member; `muster node revoke` refuses the others.
func (h *stateMachine) revokeOne(t *rapid.T) {
	if rapid.IntRange(0, 3).Draw(t, "rarely") > 0 {
		t.Skip("not this time")
	}
	h.revoke(h.pick(t, func(id roles.NodeID, _ *simNode) bool {
		return id != h.coordinator && !h.state.Roles[id].IsMaster() && !slices.Contains(h.state.FoundingMasters, id) &&
			h.memberOf(id) == "" && h.state.IsMember(id)
	}))
}

// changeMasters changes the configured number of masters. It also enables HA on a single-master site.
func (h *stateMachine) changeMasters(t *rapid.T) {
	if rapid.IntRange(0, 3).Draw(t, "rarely") > 0 {
		t.Skip("not this time")
	}
	next := h.state.Clone()
	next.Policy.HA, next.Policy.AdditionalMasters = true, rapid.SampledFrom([]int{0, 1, 1, 2, 4}).Draw(t, "master_nodes")
	require.NoError(t, h.state.Policy.CheckChange(next.Policy))
	h.state = &next
	h.maxMasters = max(h.maxMasters, next.Policy.MasterCount())
}

// start makes a node start Kubernetes if its own replica allows it, wiping its data first if required.
func (h *stateMachine) start(t *rapid.T) {
	h.startKubernetes(t, h.pick(t, func(_ roles.NodeID, m *simNode) bool { return m.up }))
}

func (h *stateMachine) startKubernetes(t require.TestingT, id roles.NodeID) {
	m, state := h.nodes[id], h.seenBy(id)
	if wiped, _ := h.wipe(id, state); wiped {
		m.caHash = ""
	}
	if r := state.Replacement; r != nil && r.Old == id && r.Step != roles.StepJoin {
		m.ready = false
	}
	may, reason := roles.CanStart(state, id)
	require.NotEqual(t, may, !reason.IsZero(), "may start, or why not")
	if !may || m.corrupt {
		return
	}
	epoch := state.Epoch
	if epoch.CAHash == "" {
		require.Equal(t, epoch.Init, id, "somebody joins before the CA hash is committed")
		other, initialised := h.inits[epoch.N]
		require.True(t, !initialised || other == id, "epoch %d is initialised twice", epoch.N)
		h.inits[epoch.N] = id
		m.caHash = fmt.Sprintf("%s-%d", id, epoch.N)
	} else {
		m.caHash = epoch.CAHash
	}
	m.data, m.ready = roles.DataVersion{Epoch: epoch.N, RoleGeneration: state.RoleGenerations[id].N}, true
	if state.Roles[id].IsMaster() {
		if h.inService(id) {
			h.joinEtcd(id)
		}
		m.ready = !h.state.HasEtcd() || h.memberOf(id) != ""
	}
}

func (h *stateMachine) startAll(t *rapid.T) {
	for _, id := range h.upIDs() {
		h.startKubernetes(t, id)
	}
}

func (h *stateMachine) commit(*rapid.T) {
	for _, id := range h.ids() {
		if h.inService(id) {
			h.commitOwn(id)
		}
	}
}

// commitOwn commits an init master's CA hash. If that is refused, the node wipes its data at its next start.
func (h *stateMachine) commitOwn(id roles.NodeID) {
	if m := h.nodes[id]; h.inits[m.data.Epoch] == id {
		if h.commitCA(id, m.data.Epoch, m.caHash) == nil {
			h.joinEtcd(id)
		}
	}
}

// check verifies the invariants of every state.
func (h *stateMachine) check(t *rapid.T) {
	s := h.state
	for id, addr := range s.Addresses {
		require.True(t, s.Policy.Range.Contains(addr))
		owner, assigned := h.owner[addr]
		require.True(t, !assigned || owner == id, "address %s of %s is given to %s", addr, owner, id)
		old, had := h.addr[id]
		require.True(t, !had || old == addr, "%s had %s and has %s", id, old, addr)
		h.owner[addr], h.addr[id] = id, addr
	}
	masters, inits, names := 0, 0, map[string]roles.NodeID{}
	for _, m := range s.ActiveMembers() {
		if name, has := s.Names[m.ID]; has {
			require.Equal(t, roles.ToLabel(name), name, "a name that DNS does not allow")
			require.NotContains(t, names, name, "two members have one name")
			rejoins := s.RoleGenerations[m.ID].N > h.generation[m.ID]
			require.True(t, h.name[m.ID] == "" || h.name[m.ID] == name || rejoins, "a name changes without a wipe")
			names[name], h.name[m.ID] = m.ID, name
		}
		role, old := s.Roles[m.ID], h.role[m.ID]
		moved := old == roles.MasterInit && role == roles.MasterHA || old.IsMaster() && role == roles.MasterInit
		if generation := s.RoleGenerations[m.ID].N; generation > h.generation[m.ID] {
			moved, h.generation[m.ID] = true, generation
		}
		require.True(t, old == roles.None || old == role || moved, "%s was %q and is %q", m.ID, old, role)
		h.role[m.ID] = role
		if role.IsMaster() {
			masters++
		}
		if role == roles.MasterInit || role == roles.Master {
			inits++
		}
		require.True(t, role != roles.Master || !s.Policy.HA || !s.HasEtcd())
		require.True(t, role != roles.MasterInit && role != roles.MasterHA || s.Policy.HA)
	}
	h.maxMasters = max(h.maxMasters, s.Policy.MasterCount())
	require.LessOrEqual(t, masters, h.maxMasters, "more masters than were ever asked for")
	require.LessOrEqual(t, inits, 1, "two masters initialise")
	h.checkEpoch(t)
}

func (h *stateMachine) checkEpoch(t *rapid.T) {
	if h.state.Epoch == nil {
		require.Zero(t, h.epoch, "the epoch disappears")
		return
	}
	old, now := h.epoch, *h.state.Epoch
	require.True(t, h.state.Policy.Kubernetes)
	require.GreaterOrEqual(t, now.N, old.N)
	if now.N == old.N {
		require.Equal(t, old.Init, now.Init, "the init master of an epoch changes")
		require.True(t, old.CAHash == "" || old.CAHash == now.CAHash, "the CA hash of an epoch changes")
		require.True(t, !old.Formed || now.Formed, "a formed control plane is forming again")
	} else {
		require.Empty(t, old.CAHash, "an epoch with a CA hash is superseded")
	}
	require.True(t, !now.Formed || now.CAHash != "")
	h.epoch = now
}

// settle clears all failures and identity conflicts, and then requires that everything is decided or the plan explains
// why not.
func (h *stateMachine) settle(t *rapid.T) {
	for _, id := range h.ids() {
		h.rejoin(id)
		h.setUp(id, true)
		h.observed[id], h.nodes[id].Conflict, h.nodes[id].lease = true, false, false
	}
	h.witnessDown = false
	h.becomeLeader(h.coordinator)
	// A replacement takes up to five rounds, and replacements run sequentially.
	for i := range 12 + 5*(len(h.ids())+len(h.state.Table)) {
		if h.round(t); i < 12 {
			h.now += stableTime(4) // so that no delayed promotion begins in the last rounds
		}
	}
	plan := Next(h.input())
	require.Empty(t, plan.Decisions)
	require.Zero(t, h.state.Reassignments.Due, "the reassignments do not end")
	h.checkRoleOrReason(t, plan)
	h.checkClusterAvailable(t)
}

// round lets each controller of the coordinator and of the running nodes take a step.
func (h *stateMachine) round(t *rapid.T) {
	h.clear()
	if h.state.Replacement != nil {
		h.execute(*h.state.Replacement)
	}
	h.commitPlan(t)
	h.check(t)
	for _, id := range h.upIDs() {
		h.startKubernetes(t, id)
		h.commitOwn(id)
	}
	h.stepLease()
	h.now += FormationGracePeriod
}

func (h *stateMachine) checkRoleOrReason(t *rapid.T, plan Plan) {
	p := &planner{Input: h.input()}
	moves, resized := p.roleMoves(), p.resizedNodes()
	if len(resized) > 0 { // no role moves until the number of masters is right
		hasReason := func(id roles.NodeID) bool { return len(plan.waitingOf(id)) > 0 }
		require.True(t, hasReason("") || slices.ContainsFunc(resized, hasReason), "the number of masters is wrong for no reason")
		moves = nil
	}
	for _, m := range h.state.ActiveMembers() {
		role := h.state.Roles[m.ID]
		preferred, row := preferredRole(*h.state, m), h.state.Rows[m.ID]
		hasRole := role != roles.None && (preferred == roles.None || preferred.IsMaster() == role.IsMaster() || len(resized) > 0)
		obeyed := hasRole && (row == "" || row == h.state.Names[m.ID])
		excused := slices.ContainsFunc(plan.Waiting, func(c condition.Condition) bool { return c.Node == string(m.ID) })
		if i := slices.IndexFunc(moves, func(r roles.Reassignment) bool { return r.Successor == m.ID }); i >= 0 {
			require.NotEmpty(t, plan.waitingOf(moves[i].ID), "the master does not say why it keeps its role")
			continue
		}
		require.True(t, obeyed || excused, "%s (static %q) has role %q for no reason", m.ID, m.StaticRole, role)
		if !obeyed {
			require.NotEmpty(t, Explain(h.input(), m.ID))
		}
	}
}

// etcdWasRemoved reports whether etcd has lost so many members that only `muster site recover` can restore it. That
// happens when members are removed from the site, possibly while another is leaving or corrupt. It also happens when a
// member loses its data after another's removal has begun, because the member being removed does not restart.
func (h *stateMachine) etcdWasRemoved() bool {
	removed, leaving, corrupt, begun := 0, 0, 0, 0
	for _, owner := range h.etcd {
		m, _ := h.state.Member(owner)
		switch r := h.state.Replacement; {
		case m.Removed:
			removed++
		case h.nodes[owner].corrupt:
			corrupt++
		case r != nil && r.Old == owner && r.Step == roles.StepRemove:
			leaving++
			if r.Started || r.Survivor != "" { // neither can be cancelled
				begun++
			}
		}
	}
	return (removed > 0 || corrupt > 0 && begun > 0) && removed+leaving+corrupt >= (len(h.etcd)+1)/2
}

func (h *stateMachine) checkClusterAvailable(t *rapid.T) {
	s := h.state
	masters := slices.DeleteFunc(s.ActiveMembers(), func(m roles.Member) bool { return !s.Roles[m.ID].IsMaster() })
	if !s.Policy.Kubernetes || len(masters) == 0 {
		return
	}
	require.NotNil(t, s.Epoch)
	if init, _ := s.Member(s.Epoch.Init); init.Removed && !s.Policy.HA {
		return
	}
	if h.etcdWasRemoved() {
		return
	}
	require.NotEmpty(t, s.Epoch.CAHash, "no cluster in the end")
	for _, m := range masters {
		require.Equal(t, s.Epoch.Init == m.ID && s.Policy.HA, s.Roles[m.ID] == roles.MasterInit)
	}
	require.True(t, s.Epoch.Formed || len(masters) < s.Policy.MasterCount(),
		"all masters are Ready and the control plane is not formed")
	for _, m := range s.ActiveMembers() {
		if s.Roles[m.ID] != roles.None {
			require.True(t, h.nodes[m.ID].ready, "%s waits: %s", m.ID, Explain(h.input(), m.ID))
			require.Equal(t, s.Epoch.CAHash, h.nodes[m.ID].caHash, "%s is in another cluster", m.ID)
		}
	}
	if workers := len(masterSlot{Input: h.input()}.successors()); s.Policy.HA && s.Policy.DynamicRoles &&
		len(masters) < s.Policy.MasterCount() {
		require.LessOrEqual(t, workers, len(masters)%2, "a master's place stays open")
	}
}
