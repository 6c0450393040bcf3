package planner

import (
	"maps"
	"slices"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/roles"
)

// toggleLease grants or releases a machine's restart lease.
func (h *stateMachine) toggleLease(t *rapid.T) {
	m := h.nodes[h.pick(t, func(id roles.NodeID, _ *simNode) bool { return id != h.drained })]
	m.lease = !m.lease
}

// loseMaster makes a master unreachable for longer than any timeout, without a change of coordinator.
func (h *stateMachine) loseMaster(t *rapid.T) {
	id := h.pick(t, func(id roles.NodeID, _ *simNode) bool {
		return h.state.Roles[id].IsMaster() && id != h.coordinator
	})
	h.lose(t, id)
	h.now += 3 * time.Minute
}

// corruptMaster corrupts one master's datastore, if etcd keeps its quorum without it.
func (h *stateMachine) corruptMaster(t *rapid.T) {
	sound := h.tiebreakerVotes()
	for _, owner := range h.etcd {
		if h.state.IsMember(owner) { // otherwise it was removed and no longer runs
			sound++
		}
	}
	if sound-1 <= (len(h.etcd)+h.tiebreakerVotes())/2 || h.lacksData() {
		t.Skip("etcd needs it")
	}
	h.corrupt(h.pick(t, func(id roles.NodeID, m *simNode) bool { return m.up && h.memberOf(id) != "" }))
}

// lacksData reports whether an etcd member has lost its data, or is about to wipe it, perhaps for a decision that has
// yet to commit. Losing another could then cost the quorum permanently.
func (h *stateMachine) lacksData() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(h.etcd)), func(id roles.NodeID) bool {
		wipes := func(d roles.Decision) bool {
			rename, _ := d.(roles.Rename)
			rejoin, _ := d.(roles.RejoinMaster)
			return rejoin.ID == id || (rename.ID == id && rename.Generation == h.state.RoleGenerations[id].N)
		}
		willWipe := h.state.RoleGenerations[id].IsPending() || slices.ContainsFunc(h.deferredPlans, wipes)
		return h.nodes[id].corrupt || h.nodes[id].data.Epoch == 0 || willWipe
	})
}

// strandSurvivor makes one of etcd's two members fail before a third has joined.
func (h *stateMachine) strandSurvivor(t *rapid.T) {
	if !h.state.HasEtcd() || h.state.IsFormed() {
		t.Skip("no control plane forms")
	}
	if len(h.etcd) == 1 {
		h.startKubernetes(t, h.pick(t, func(id roles.NodeID, _ *simNode) bool {
			return h.inService(id) && h.state.Roles[id].IsMaster() && h.memberOf(id) == ""
		}))
	}
	if len(h.etcd) != 2 {
		return // not t.Skip, because a master may have started
	}
	h.loseDuringFormation(t, h.pick(t, func(id roles.NodeID, _ *simNode) bool { return h.inService(id) && h.memberOf(id) != "" }))
}

// recoverLedger loses the quorum permanently, and recovers on a master that has the cluster's data.
func (h *stateMachine) recoverLedger(t *rapid.T) {
	if !h.state.HasEtcd() || rapid.IntRange(0, 3).Draw(t, "rarely") > 0 {
		t.Skip("not this time")
	}
	survivor := h.pick(t, func(id roles.NodeID, m *simNode) bool {
		// For `muster site recover`, a master that is about to wipe its data has none.
		hasData := m.ready && h.memberOf(id) != "" && !h.state.RoleGenerations[id].IsPending()
		return h.inService(id) && h.state.Roles[id].IsMaster() && hasData && !m.Conflict
	})
	others := slices.DeleteFunc(h.ids(), func(id roles.NodeID) bool {
		return id == survivor || !h.state.Roles[id].IsMaster()
	})
	for i, id := range others {
		if i <= len(others)/2 {
			h.lose(t, id)
		}
	}
	h.recover(survivor)
	h.deferredPlans, h.deferredExecutions, h.epoch.Formed = nil, nil, false // deferred work belongs to the old generation
}

func (h *stateMachine) requestChange(t *rapid.T) {
	if rapid.IntRange(0, 3).Draw(t, "rarely") > 0 {
		t.Skip("not this time")
	}
	id := h.pick(t, func(id roles.NodeID, _ *simNode) bool {
		_, requested := h.state.Requests[id]
		return h.state.IsMember(id) && !requested
	})
	all := []roles.Request{roles.RequestLeave, roles.RequestRemove, roles.RequestReplace}
	h.request(id, rapid.SampledFrom(all).Draw(t, "request"))
}

func (h *stateMachine) executeNow(t *rapid.T) {
	if h.state.Replacement == nil {
		t.Skip("nobody is replaced")
	}
	before := h.isEtcdServing()
	h.doExecute(t, *h.state.Replacement)
	require.True(t, !before || h.isEtcdServing() || len(h.etcd) == 0, "a removal cost etcd its majority")
}

// doExecute executes a replacement, and checks that etcd is forced to one member only if it had two.
func (h *stateMachine) doExecute(t *rapid.T, r roles.Replacement) bool {
	survivor := h.state.HasEtcd() && len(h.etcd) > 0 && !h.isEtcdServing()
	owners := slices.Sorted(maps.Values(h.etcd))
	done := h.execute(r)
	if done && survivor {
		require.ElementsMatch(t, []roles.NodeID{r.Old, r.Survivor}, owners, "what others of etcd wrote is lost")
	}
	return done
}

// deferExecution simulates an executor that stalls between reading a replacement and acting on it.
func (h *stateMachine) deferExecution(t *rapid.T) {
	if h.state.Replacement == nil {
		t.Skip("nobody is replaced")
	}
	h.deferredExecutions = append(h.deferredExecutions, *h.state.Replacement)
}

func (h *stateMachine) executeDeferred(t *rapid.T) {
	if len(h.deferredExecutions) == 0 {
		t.Skip("nobody looked")
	}
	r := rapid.SampledFrom(h.deferredExecutions).Draw(t, "looked")
	owner, available := h.etcd[r.EtcdMember]
	before := h.state.Replacement
	if !h.doExecute(t, r) {
		return
	}
	require.True(t, !available || owner == r.Old, "a late executor removed somebody else")
	if before == nil || before.Old != r.Old {
		require.Equal(t, before, h.state.Replacement, "a late executor moved another replacement on")
	}
}

// checkCancellation checks that a removal is cancelled only before it has started, and only if that helps.
func (h *stateMachine) checkCancellation(t *rapid.T, state roles.State) {
	r := state.Replacement
	require.NotNil(t, r)
	require.True(t, r.Step == roles.StepRemove && !r.Started && r.Survivor == "", "cancelled although it cannot be undone")
	// Without an API server even an offline worker cannot be removed, and masters may be waiting for that.
	stuck := state.CountsAsWorker(r.Old) && !h.isEtcdServing()
	require.True(t, h.inService(r.Old) || stuck, "cancelled for an unreachable node")
	if state.Roles[r.Old].IsMaster() {
		require.False(t, h.isEtcdServing(), "cancelled although etcd has quorum without the node")
	}
}

// checkReplacement checks the replacement rules against the simulation's ground truth.
func (h *stateMachine) checkReplacement(t *rapid.T, state roles.State, r roles.Replacement) {
	require.False(t, r.Planned && r.Old != h.drained, "it has not drained under the lease")
	if due := state.Reassignments.Due; r.Planned && due.ID == r.Old && due.Role == roles.Worker {
		h.checkReassignment(t, state, r.Old, due.Successor)
		return
	}
	open := state.Replacement
	require.True(t, open == nil || open.Step == roles.StepJoin, "two replacements at a time")
	m := h.nodes[r.Old]
	require.False(t, m.lease && h.inService(r.Old) && state.Roles[r.Old].IsMaster(),
		"a master that is about to restart loses its place")
	if state.Roles[r.Old].IsMaster() {
		require.Greater(t, len(slotHolders(state)), 1, "the only master is replaced")
	}
	if r.Survivor != "" {
		require.ElementsMatch(t, []roles.NodeID{r.Old, r.Survivor}, slices.Sorted(maps.Values(h.etcd)),
			"etcd is cut down to one of more than two")
		require.Zero(t, h.tiebreakerVotes(), "etcd is cut down although it has a tiebreaker")
	}
	if _, requested := state.Requests[r.Old]; requested &&
		(open == nil || r.RemoveNode || r.Reason == "replace requested") {
		return
	}
	if state.Policy.MasterCount() < len(slotHolders(state)) {
		require.Empty(t, r.Successor, "the site has too many masters, and gets another one")
		require.False(t, h.runsPods(state, r.Old), "a working master is demoted without a drain")
		return
	}
	if r.Successor == "" && r.Old == thirdMaster(state) {
		require.True(t, h.hasFailedPair(state), "a third master is demoted although it can join")
		return
	}
	require.False(t, m.lease, "the holder of a reboot lease is replaced")
	require.True(t, state.Policy.DynamicRoles, "replaced though it was only to be reported")
	require.False(t, h.inService(r.Old), "a live master is replaced")
	after := state.Policy.ReplaceAfter
	if !state.IsFormed() {
		after = min(after, FormationGracePeriod)
	}
	require.GreaterOrEqual(t, h.now-max(h.leaderSince, h.lastSeen[r.Old]), after, "a master is replaced too early")
	isSpare := state.Tiebreaker.IsAssigned() || !m.voter
	leavesSoleMaster := len(slotHolders(state)) == 2 && isSpare && state.IsFormed()
	hasSuccessor := r.Successor != "" && h.inService(r.Successor)
	require.True(t, hasSuccessor || r.Survivor != "" || leavesSoleMaster,
		"replaced, and nobody takes the place")
	if state.HasEtcd() && r.EtcdMember != "" && r.Survivor == "" {
		require.True(t, h.isEtcdServing(), "replaced without a majority of etcd")
	}
	if r.Survivor != "" {
		require.False(t, h.isEtcdServing() || state.IsFormed(), "etcd is cut down without need")
	}
}

// runsPods reports whether a node works in a cluster that may be in use.
func (h *stateMachine) runsPods(state roles.State, id roles.NodeID) bool {
	m := h.nodes[id]
	hasNode := m.ready && m.data.Epoch != 0 && !state.RoleGenerations[id].IsPending()
	return mayHavePods(state) && hasNode && h.inService(id) && !m.Conflict
}
