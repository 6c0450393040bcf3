package planner

import (
	"cmp"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// editTable replaces the table of nodes with a random one.
func (h *stateMachine) editTable(t *rapid.T) {
	table := roles.NodeTable{}
	for _, name := range rapid.SliceOfN(rapid.SampledFrom([]string{"a", "b", "c", "d", "kairos", "muster-2"}), 0, 5).Draw(t, "rows") {
		row := roles.Row{Role: rapid.SampledFrom([]roles.Role{roles.None, roles.Master, roles.Worker}).Draw(t, "role")}
		row.ID = rapid.SampledFrom(append(h.ids(), "")).Draw(t, "selector")
		table[name] = row
	}
	h.setTable(table)
}

func (s *simulation) setTable(table roles.NodeTable) {
	next := s.state.Clone()
	next.Table = table
	s.state = &next
}

// stepLease simulates the lease of a reassignment. It is released once its holder has rejoined, or else started by the
// node that is due.
func (s *simulation) stepLease() {
	due := s.state.Reassignments.Due.ID
	if id := s.drained; id != "" {
		isChanging := id == due || s.state.Replacement.Stops(id) || s.state.RoleGenerations[id].IsPending()
		if !isChanging || !s.state.IsMember(id) {
			s.drained = ""
		}
	} else if due != "" && s.inService(due) && !s.windowClosed {
		s.nodes[due].lease = false // a node has one lease at a time
		s.drained = due
	}
}

// checkReassignment checks against the ground truth that a node may leave the cluster for another name or role.
func (h *stateMachine) checkReassignment(t *rapid.T, s roles.State, id, successor roles.NodeID) {
	require.Equal(t, id, h.drained, "it has not drained under the lease")
	require.Nil(t, s.Replacement, "two changes at a time")
	if s.Reassignments.Due.Role != roles.None && s.Reassignments.Due.Successor == "" {
		return // the number of masters changes, under the rules of any promotion or removal
	}
	involved := []roles.NodeID{cmp.Or(successor, id)}
	if successor != "" || (s.Roles[id].IsMaster() && s.Policy.Kubernetes) {
		require.GreaterOrEqual(t, len(s.Masters()), 3)
		involved = append(involved, s.Masters()...)
	}
	for _, other := range involved {
		require.True(t, h.inService(other) && (h.nodes[other].ready || !s.Policy.Kubernetes), "%s is not healthy", other)
	}
}

// runningSite returns a healthy site of three masters, and its workers.
func runningSite(t *rapid.T, workers int) (*stateMachine, []roles.NodeID) {
	policy := roles.DefaultPolicy()
	policy.HA, policy.AdditionalMasters, policy.MinimumNodes, policy.ReplaceAfter = true, 2, 3+workers, 2*time.Minute
	policy.Witness = "witness1-x@192.0.2.9:4849"
	h := foundSite(t, policy, 0)
	h.run(t, 5)
	return h, slices.DeleteFunc(h.ids(), func(id roles.NodeID) bool { return h.state.Roles[id].IsMaster() })
}

// run lets the site work for some rounds of a minute each.
func (h *stateMachine) run(t *rapid.T, rounds int) {
	for range rounds {
		if !h.canCoordinate(h.coordinator) {
			h.becomeLeader(h.ids()[slices.IndexFunc(h.ids(), h.canCoordinate)])
		}
		h.round(t)
	}
}

func TestReassignment_ReachesTableInWindow(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		h, _ := runningSite(t, rapid.IntRange(0, 3).Draw(t, "workers"))
		before, table := h.state.Clone(), roles.NodeTable{}
		for i, id := range rapid.Permutation(h.ids()).Draw(t, "order") {
			row := roles.Row{ID: id}
			if i < 3 {
				row.Role = roles.Master
			}
			table[fmt.Sprint("box", i)] = row
		}
		h.setTable(table)
		h.windowClosed = true
		h.run(t, 3)
		require.Equal(t, before.Roles, h.state.Roles)
		require.Equal(t, before.Names, h.state.Names)

		h.windowClosed = false
		h.run(t, 60)
		for name, row := range table {
			require.Equal(t, name, h.state.Names[row.ID])
			require.Equal(t, row.Role.IsMaster(), h.state.Roles[row.ID].IsMaster(), name)
		}
		require.Zero(t, h.state.Reassignments)
	})
}

// Random histories rarely reach a site that is healthy enough for a reassignment, so this one begins within one.
func TestReassignment_KeepsGuaranteesUnderRandomFaults(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		h, _ := runningSite(t, 2)
		h.editTable(t)
		h.run(t, rapid.IntRange(1, 6).Draw(t, "rounds"))
		t.Repeat(h.actions())
		h.settle(t)
	})
}

// The machine fails at any step of its promotion, or soon afterwards.
func TestReassignment_SettlesAlthoughPreferredMachineKeepsFailing(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		h, workers := runningSite(t, 1)
		flaky := workers[0]
		h.setTable(roles.NodeTable{h.state.Names[flaky]: {Role: roles.Master}})
		drains := 0
		for range 3 {
			for range rapid.IntRange(1, 9).Draw(t, "uptime") {
				before := h.drained
				if h.run(t, 1); before == "" && h.state.Roles[h.drained].IsMaster() {
					drains++
				}
			}
			h.setUp(flaky, false)
			h.run(t, 12)
			h.setUp(flaky, true)
		}
		require.LessOrEqual(t, drains, 1)
		require.Len(t, h.state.Masters(), 3)
		require.NotContains(t, h.state.Masters(), flaky)

		h.now += stableTime(h.state.RoleGenerations[flaky].Failures)
		h.run(t, 12)
		require.Contains(t, h.state.Masters(), flaky, "it has been repaired")
	})
}

// healthySite returns [smallSite] once it has run for an hour. Each member has its ID as its serial number.
func healthySite() *roles.Input {
	in := &roles.Input{State: smallSite(), Self: "a", ObservedFor: time.Hour, Health: alive(), Bindings: map[string]string{}}
	in.State.Epoch.CAHash, in.State.Epoch.Formed = "c0ffee", true
	for i, m := range in.State.Members {
		in.State.Members[i].Serial = string(m.ID)
		h := roles.Health{Alive: true, AliveFor: time.Hour, K8sReady: true, ReadyFor: time.Hour}
		if m.ID != "w" {
			h.Voter, h.EtcdServing, h.EtcdMember, h.EtcdVoters = true, true, string(m.ID), 3
		}
		in.Health[m.ID] = h
	}
	return in
}

func commit(in *roles.Input) { in.State = roles.Apply(in.State, Next(*in).Decisions...) }

func join(in *roles.Input, m roles.Member) {
	m.JoinIndex = 2
	in.State.Members = append(in.State.Members, m)
	in.Health[m.ID] = roles.Health{Alive: true, K8sReady: true, ReadyFor: time.Hour}
	commit(in)
}

func lose(in *roles.Input, id roles.NodeID, since time.Duration) {
	in.Health[id] = roles.Health{DeadFor: since, EtcdMember: in.Health[id].EtcdMember, EtcdDead: true, EtcdDeadFor: since, Voter: true}
}

// finishRemoval opens the replacement that is due, and carries it out up to the successor's join.
func finishRemoval(in *roles.Input) {
	commit(in)
	in.State = roles.Apply(in.State, roles.AdvanceReplacement{Old: in.State.Replacement.Old})
	commit(in)
}

func TestReassignment_ReportsWhyItIsNotDue(t *testing.T) {
	promote, rename := roles.NodeTable{"w": {Role: roles.Master}}, roles.NodeTable{"till": {Serial: "a"}}
	for name, test := range map[string]struct {
		table   roles.NodeTable
		prepare func(*roles.Input)
		want    condition.Code // empty if it is pending
	}{
		"shared serial number": {rename, func(in *roles.Input) { in.State.Members[1].Serial = "a" }, condition.RowAmbiguous},
		"two rows":             {roles.NodeTable{"a": {}, "till": {ID: "a"}}, nil, condition.RowDuplicate},
		"swapped names":        {roles.NodeTable{"a": {ID: "b"}, "b": {ID: "a"}}, nil, condition.NameTaken},
		"storage":              {rename, func(in *roles.Input) { in.Bindings["a"] = "a volume" }, condition.RenameBlockedByStorage},
		"unknown storage":      {rename, func(in *roles.Input) { in.Bindings = nil }, ""},
		"offline master":       {rename, func(in *roles.Input) { lose(in, "b", time.Second) }, condition.ReassignmentRequiresNode},
		"offline successor":    {promote, func(in *roles.Input) { lose(in, "w", time.Second) }, condition.ReassignmentRequiresNode},
		"new successor":        {promote, func(in *roles.Input) { in.Health["w"] = roles.Health{Alive: true, K8sReady: true} }, ""},
		"older successor": {promote, func(in *roles.Input) {
			in.Health["w"] = roles.Health{Alive: true, K8sReady: true, ReadyFor: time.Hour, HasOlderK3s: true}
		}, condition.PromotionRequiresUpgrade},
		"no dynamic roles": {promote, func(in *roles.Input) { in.State.Policy.DynamicRoles = false }, condition.RoleMoveManual},
		"no successor":     {roles.NodeTable{"a": {Role: roles.Worker}, "w": {Role: roles.Worker}}, nil, condition.WorkerPreferenceUnmet},
		"earlier failures": {promote, func(in *roles.Input) {
			in.State.ApplyInPlace(roles.RecordFailure{ID: "w", Count: 2})
		}, condition.PromotionDelayed},
		"one master": {rename, func(in *roles.Input) {
			in.State.Policy.AdditionalMasters, in.State.Roles["b"], in.State.Roles["c"] = 0, roles.Worker, roles.Worker
		}, condition.ReassignmentRequiresMasters},
		"a worker's later claim": {roles.NodeTable{"nuc": {Role: roles.Master}, "big": {Serial: "x", Role: roles.Master}}, func(in *roles.Input) {
			in.State.Members[3] = in.State.Members[3].Amend(roles.Member{Hostname: "nuc", Serial: "x", StaticRole: roles.Master})
		}, condition.MasterPreferenceUnmet},
	} {
		t.Run(name, func(t *testing.T) {
			in := healthySite()
			if in.State.Table = test.table; test.prepare != nil {
				test.prepare(in)
			}
			commit(in)
			got := in.State.Reassignments
			require.Zero(t, got.Due)
			require.Equal(t, test.want, condition.First(got.Blocked...).Code)
			require.Equal(t, test.want == "", len(got.Pending) > 0)
		})
	}
}

func TestTable_TakesPrecedenceOverOwnFile(t *testing.T) {
	in := healthySite()
	join(in, roles.Member{ID: "n", Hostname: "own", StaticRole: roles.Master, MACs: "aa bb"})
	require.Equal(t, roles.Worker, in.State.Roles["n"])
	require.Equal(t, roles.Reassignment{ID: "c", Role: roles.Worker, Successor: "n"}, in.State.Reassignments.Due)
	in.State.Table = roles.NodeTable{"listed": {MAC: "bb", Role: roles.Worker}}
	commit(in)
	require.Equal(t, roles.Reassignment{ID: "n", Name: "listed"}, in.State.Reassignments.Due)
}

func TestRow_StaysWithItsMemberUntilEdited(t *testing.T) {
	in := healthySite()
	in.State.Table = roles.NodeTable{"w": {Serial: "w"}}
	commit(in)
	join(in, roles.Member{ID: "n", Serial: "w"})
	require.Equal(t, map[roles.NodeID]string{"w": "w"}, in.State.Rows)
	require.Zero(t, in.State.Reassignments)
	in.State.Table = roles.NodeTable{"w": {ID: "n"}}
	commit(in)
	require.Equal(t, map[roles.NodeID]string{"n": "w"}, in.State.Rows)
	require.Equal(t, roles.Reassignment{ID: "w", Name: "w-4"}, in.State.Reassignments.Due, "it makes way")
}

func TestReplacement_OverridesPreferenceAndReportsTaints(t *testing.T) {
	in := healthySite()
	in.State.Table, in.MasterTaints = roles.NodeTable{"w": {Role: roles.Worker}}, []string{"CriticalAddonsOnly:NoExecute"}
	lose(in, "c", time.Hour)
	finishRemoval(in)
	require.Equal(t, roles.MasterHA, in.State.Roles["w"])
	require.True(t, in.State.Reassignments.Blocked.Has(condition.NoSchedulableNode))
}

// drain lets a node start the lease of its reassignment.
func drain(in *roles.Input, id roles.NodeID) {
	h := in.Health[id]
	h.Drained, h.HoldsLease = true, true
	in.Health[id] = h
}

// rejoinAsWorker completes a node's pending change, and releases its lease.
func rejoinAsWorker(in *roles.Input, id roles.NodeID) {
	generation := in.State.RoleGenerations[id]
	generation.Cleared, generation.FormerName = generation.N, ""
	in.State.RoleGenerations[id] = generation
	in.Health[id] = roles.Health{Alive: true, K8sReady: true, ReadyFor: time.Hour}
}

// demoteForPreferredWorker takes a role move from c to w up to the point at which c is a worker again.
func demoteForPreferredWorker(t *testing.T, table roles.NodeTable) *roles.Input {
	t.Helper()
	in := healthySite()
	in.State.Table = table
	commit(in)
	drain(in, "c")
	finishRemoval(in)
	rejoinAsWorker(in, "c")
	commit(in)
	require.Equal(t, []roles.NodeID{"a", "b"}, in.State.Masters())
	require.Equal(t, roles.Promotion("w"), in.State.Reassignments.Due)
	return in
}

func TestRoleMove_PromotesSuccessorUnderItsOwnLease(t *testing.T) {
	in := demoteForPreferredWorker(t, roles.NodeTable{"w": {Role: roles.Master}})
	drain(in, "w")
	commit(in)
	require.Equal(t, []roles.NodeID{"a", "b", "w"}, in.State.Masters())
}

func TestPromotion_IsNotOverdueWhenItBecomesDue(t *testing.T) {
	in := demoteForPreferredWorker(t, roles.NodeTable{"w": {Role: roles.Master}})
	in.State.Reassignments, in.DueFor = roles.Reassignments{}, time.Hour
	commit(in)
	require.Equal(t, roles.Promotion("w"), in.State.Reassignments.Due)
	require.Equal(t, roles.Worker, in.State.Roles["w"])
}

func TestRoleMove_DoesNotLeaveSiteShortOfMaster(t *testing.T) {
	table := roles.NodeTable{"w": {Role: roles.Master}, "c": {Role: roles.Worker}}
	t.Run("the successor gets no lease", func(t *testing.T) {
		in := demoteForPreferredWorker(t, table)
		in.DueFor = readyTimeout
		commit(in)
		require.Equal(t, []roles.NodeID{"a", "b", "w"}, in.State.Masters())
	})
	t.Run("the successor is lost", func(t *testing.T) {
		in := demoteForPreferredWorker(t, table)
		in.Health["w"] = roles.Health{DeadFor: time.Second}
		commit(in)
		drain(in, "c")
		commit(in)
		require.Equal(t, []roles.NodeID{"a", "b", "c"}, in.State.Masters())
		require.Equal(t, 1, in.State.RoleGenerations["w"].Failures)
	})
	t.Run("the successor never joins", func(t *testing.T) {
		in := demoteForPreferredWorker(t, table)
		drain(in, "w")
		commit(in)
		in.Health["w"] = roles.Health{Alive: true, AliveFor: time.Hour, UnreadyFor: readyTimeout}
		finishRemoval(in)
		require.Equal(t, []roles.NodeID{"a", "b", "c"}, in.State.Masters())
		require.Equal(t, 1, in.State.RoleGenerations["w"].Failures)
	})
}

// One row gives a worker a name and a master's role. A volume may be bound to its name until it has drained.
func TestRename_OfSuccessorWaitsForItsOwnTurn(t *testing.T) {
	in := healthySite()
	in.State.Table = roles.NodeTable{"nuc1": {Serial: "w", Role: roles.Master}}
	commit(in)
	require.Equal(t, roles.Reassignment{ID: "w", Name: "nuc1"}, in.State.Reassignments.Due)

	lose(in, "c", time.Hour)
	finishRemoval(in)
	require.Equal(t, roles.MasterHA, in.State.Roles["w"], "a failed master's successor needs no lease")
	require.Equal(t, "w", in.State.Names["w"])
}

func TestReplacement_EndsIfSuccessorNeverJoins(t *testing.T) {
	for _, hasOtherWorker := range []bool{false, true} {
		in := healthySite()
		lose(in, "c", time.Hour)
		finishRemoval(in)
		in.Health["c"] = roles.Health{DeadFor: time.Hour}
		if hasOtherWorker {
			rejoinAsWorker(in, "c")
		}
		in.Health["w"] = roles.Health{Alive: true, AliveFor: time.Hour, Voter: true, UnreadyFor: readyTimeout}
		commit(in)
		if hasOtherWorker {
			require.EqualValues(t, "c", in.State.Replacement.Successor)
		} else {
			require.Nil(t, in.State.Replacement, "no node could restart")
		}
	}
}

func TestReplacement_EndsIfSuccessorIsLostAndNoLongerNeeded(t *testing.T) {
	in := healthySite()
	lose(in, "c", time.Hour)
	finishRemoval(in)
	in.Health["c"] = roles.Health{DeadFor: time.Hour}
	in.State.Policy.AdditionalMasters = 0
	in.Health["w"] = roles.Health{DeadFor: time.Minute, UnreadyFor: time.Minute}
	require.False(t, Next(*in).Waiting.Has(condition.OnlyMasterLost), "its remedy would restore a snapshot")

	in.Health["w"] = roles.Health{DeadFor: readyTimeout, UnreadyFor: readyTimeout}
	commit(in)
	require.True(t, in.State.Replacement.Stops("w"))
}

func TestNewMaster_GetsTimeToJoinAfterOutage(t *testing.T) {
	for _, returned := range []roles.NodeID{"b", "w"} {
		in := demoteForPreferredWorker(t, roles.NodeTable{"w": {Role: roles.Master}})
		drain(in, "w")
		commit(in)
		in.Health["w"] = roles.Health{Alive: true, AliveFor: time.Hour, UnreadyFor: time.Hour}
		h := in.Health[returned]
		h.AliveFor = time.Minute
		in.Health[returned] = h
		commit(in)
		require.Nil(t, in.State.Replacement, "%s has just returned", returned)
	}
}

func TestDemotion_ToTwoMastersWaitsForWitnessAndLease(t *testing.T) {
	in := healthySite()
	in.State.Policy.AdditionalMasters, in.State.Policy.Witness = 1, "witness1-x@192.0.2.9:4849"
	require.True(t, Next(*in).Waiting.Has(condition.DemotionAwaitsWitness))
	commit(in)
	require.Equal(t, roles.Reassignments{Pending: []roles.NodeID{"c"}}, in.State.Reassignments, "the change is not done")

	a := in.Health["a"]
	a.WitnessReachable = true
	in.Health["a"] = a
	commit(in)
	require.Equal(t, roles.Reassignment{ID: "c", Role: roles.Worker}, in.State.Reassignments.Due)
	require.Nil(t, in.State.Replacement)

	drain(in, "c")
	finishRemoval(in)
	require.Equal(t, []roles.NodeID{"a", "b"}, in.State.Masters())
}

func TestDemotion_OfRejoiningMasterKeepsItsLease(t *testing.T) {
	in := healthySite()
	in.State.Policy.AdditionalMasters = 0
	in.Health["c"] = roles.Health{Alive: true, Voter: true, Installing: true}
	drain(in, "c") // for a rename
	commit(in)
	require.True(t, in.State.Replacement.Stops("c"))
	require.True(t, in.State.Replacement.Planned)
}

func TestDemotion_OfRebootingMasterWaitsForWitness(t *testing.T) {
	in := healthySite()
	in.State.Policy.AdditionalMasters, in.State.Policy.Witness = 1, "witness1-x@192.0.2.9:4849"
	lose(in, "c", time.Second)
	require.True(t, Next(*in).Waiting.Has(condition.DemotionAwaitsWitness))
	commit(in)
	require.Nil(t, in.State.Replacement)
}

func TestReinstalledMachine_TakesOverOnlyAfterRemoval(t *testing.T) {
	for _, old := range []roles.NodeID{"c", "w"} {
		in := healthySite()
		in.State.Table = roles.NodeTable{"c": {Serial: "c", Role: roles.Master}}
		commit(in)
		role := in.State.Roles[old]
		lose(in, old, time.Minute)
		join(in, roles.Member{ID: "n", Serial: string(old)})
		found, _ := in.Reinstalled(old)
		require.EqualValues(t, "n", found.ID)
		require.Nil(t, in.State.Replacement)

		in.State.Requests[old], in.Bindings[string(old)] = roles.RequestRemove, "a volume"
		finishRemoval(in)
		require.Equal(t, role, in.State.Roles["n"])
		require.Equal(t, "muster-5", in.State.Names["n"], "the old volume has not been given up")
		clear(in.Bindings)
		commit(in)
		require.EqualValues(t, old, in.State.Names["n"])
		require.Equal(t, "muster-5", in.State.KubernetesName("n"))
	}
}

func TestPlanFounding_FollowsUnambiguousRows(t *testing.T) {
	policy := roles.DefaultPolicy()
	all := []Candidate{
		{ID: "a", Policy: policy, StaticRole: roles.Master, Row: "pi", RowRole: roles.Worker},
		{ID: "b", Policy: policy, Row: "shared", RowRole: roles.Worker},
		{ID: "c", Policy: policy, Row: "shared", RowRole: roles.Worker},
		{ID: "d", Policy: policy, Row: "nuc", RowRole: roles.Master},
	}
	for count, master := range map[int]roles.NodeID{3: "b", 4: "d"} {
		founding, _ := PlanFounding("a", all[:count])
		require.Equal(t, []roles.NodeID{master}, founding.Masters)
	}
}

func TestReinstalledMaster_NeedsNoLeaseWithoutKubernetes(t *testing.T) {
	in := healthySite()
	in.State.Policy.Kubernetes, in.State.Epoch = false, nil
	in.State.Table = roles.NodeTable{"c": {Serial: "c", Role: roles.Master}}
	commit(in)
	lose(in, "c", time.Minute)
	join(in, roles.Member{ID: "n", Serial: "c"})
	in.State.Requests["c"] = roles.RequestRemove
	commit(in)
	require.Equal(t, roles.MasterHA, in.State.Roles["n"])
	require.Equal(t, "c", in.State.Names["n"])
}

func TestAmendedHostname_DoesNotTakeRemovedName(t *testing.T) {
	in := healthySite()
	in.State.RemovedNames["gone"] = "db"
	in.State.Members[3] = in.State.Members[3].Amend(roles.Member{Hostname: "db"})
	require.Empty(t, Next(*in).Decisions)
}
