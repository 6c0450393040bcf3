package planner

import (
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/roles"
)

// This test starts with two masters and their tiebreaker, and usually asks for more. It checks the voters of both logs
// after every step.
func TestPlanner_NeverGivesTiebreakerAnotherPair(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		h := formPair(t)
		h.setMasters(rapid.SampledFrom([]int{1, 2, 3, 3, 3, 5, 5}).Draw(t, "masters"))
		actions := h.actions()
		// The ledger refuses a late plan, and only the planner removes a master. Both would bypass its rules.
		delete(actions, "late plan")
		delete(actions, "remove")
		actions[""] = func(t *rapid.T) {
			h.check(t)
			h.checkVoters(t)
		}
		// Most random actions do not advance the site, so some come in the order in which they would.
		actions["plan and execute"] = func(t *rapid.T) {
			h.commitPlan(t)
			h.stepLease()
			h.commitPlan(t)
			h.startAll(t)
			for i := 0; i < 2 && h.state.Replacement != nil; i++ {
				h.executeNow(t)
			}
		}
		actions["admit and start"] = func(t *rapid.T) {
			h.startAll(t)
			h.admit()
			h.startAll(t)
		}
		t.Repeat(actions)
		h.settle(t)
	})
}

// A third master cannot join etcd while one of the pair is lost, and that one is not removed while there is a third.
func TestPlanner_DemotesThirdMasterThatCannotJoin(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		h := formPair(t)
		h.setMasters(rapid.SampledFrom([]int{3, 5}).Draw(t, "masters"))
		h.state.Policy.DynamicRoles = true
		h.addWorker(t)
		h.commitPlan(t)
		h.stepLease()
		h.commitPlan(t)
		third := thirdMaster(*h.state)
		require.NotEmpty(t, third)
		h.state.Policy.DynamicRoles = rapid.Bool().Draw(t, "dynamic_roles")

		lost := h.pick(t, func(id roles.NodeID, _ *simNode) bool { return h.state.Tiebreaker.Serves(id) && id != h.coordinator })
		h.lose(t, lost)
		h.now += h.state.Policy.ReplaceAfter
		opened, isOpened := h.next(t)[0].(roles.OpenReplacement)
		require.True(t, isOpened)
		require.Equal(t, third, opened.Old)
		require.Empty(t, opened.Successor)

		h.request(lost, roles.RequestReplace)
		for range 10 {
			h.commitPlan(t)
			h.startAll(t)
			if h.state.Replacement != nil {
				h.executeNow(t)
			}
			h.clear()
			h.checkVoters(t)
		}
		require.Equal(t, roles.Worker, h.state.Roles[lost])
		require.False(t, h.state.Tiebreaker.IsAssigned())
		require.GreaterOrEqual(t, len(h.state.Masters()), 2)
	})
}

// formPair returns a formed site of two masters, their tiebreaker and some other machines.
func formPair(t *rapid.T) *stateMachine {
	policy := randomPolicy().Draw(t, "policy")
	policy.HA, policy.Auto, policy.AdditionalMasters = true, true, 1
	h := foundSite(t, policy, 0)
	for range rapid.IntRange(0, 3).Draw(t, "workers") {
		h.addWorker(t)
	}
	h.settle(t)
	require.True(t, h.state.Tiebreaker.IsAssigned())
	return h
}

func (h *stateMachine) addWorker(t *rapid.T) {
	h.joined++
	h.enrol(h.powerOn(Candidate{ID: h.newID(t), Policy: h.state.Policy}).ID)
}

func (h *stateMachine) setMasters(n int) {
	next := h.state.Clone()
	next.Policy.AdditionalMasters = n - 1
	h.state, h.maxMasters = &next, max(h.maxMasters, n)
}

// checkVoters checks that a log has the tiebreaker and another master only while it has both of the pair, and that it
// never has a second such master.
func (h *stateMachine) checkVoters(t *rapid.T) {
	tiebreaker := h.state.Tiebreaker
	check := func(log string, voters []roles.NodeID) {
		others := slices.DeleteFunc(slices.Clone(voters), tiebreaker.Serves)
		isAllowed := len(others) == 0 || (len(others) == 1 && len(voters) == 3)
		require.True(t, isAllowed, "%s has %v and the tiebreaker of %v", log, voters, tiebreaker.Masters)
	}
	// A former master keeps its vote until the coordinator's next step, which precedes any addition.
	isFormerVoter := func(id roles.NodeID) bool { return !h.nodes[id].voter || !slices.Contains(h.state.Voters(), id) }
	if tiebreaker.IsAssigned() {
		check("the ledger", slices.DeleteFunc(h.ids(), isFormerVoter))
	}
	if h.tiebreakerVotes() == 1 {
		check("etcd", slices.Collect(maps.Values(h.etcd)))
	}
}

// checkPairRules checks a decision of a site that has a tiebreaker.
func (h *stateMachine) checkPairRules(t *rapid.T, before, after roles.State, d roles.Decision) {
	tiebreaker := before.Tiebreaker
	if !tiebreaker.IsAssigned() {
		return
	}
	if len(after.Masters()) > len(before.Masters()) {
		require.False(t, before.HasFormerTiebreaker(), "a master is added beside a former tiebreaker")
		require.Len(t, after.Masters(), 3, "a fourth master is added beside a tiebreaker")
		require.True(t, h.inService(tiebreaker.Masters[0]) && h.inService(tiebreaker.Masters[1]), "the pair is incomplete")
	}
	switch d := d.(type) {
	case roles.OpenReplacement:
		require.False(t, len(before.Masters()) > 2 && tiebreaker.Serves(d.Old), "one of the pair leaves before the third")
	case roles.RejoinMaster:
		require.False(t, len(before.Masters()) > 2 && tiebreaker.Serves(d.ID), "one of the pair rejoins beside the third")
	case roles.TransferRole:
		if d.Successor != "" && after.HasEtcd() {
			require.True(t, after.RoleGenerations[d.Successor].IsPending(), "a successor joins etcd unchecked")
		}
	}
}

// hasFailedPair reports whether one of the tiebreaker's masters is corrupt, or has been lost for the loss timeout.
func (h *stateMachine) hasFailedPair(state roles.State) bool {
	return slices.ContainsFunc(state.Tiebreaker.Masters[:], func(id roles.NodeID) bool {
		isLost := !h.inService(id) && h.now-max(h.leaderSince, h.lastSeen[id]) >= lossTimeout(state)
		return isLost || h.nodes[id].corrupt
	})
}
