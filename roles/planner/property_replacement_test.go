package planner

import (
	"maps"
	"slices"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/roles"
)

// toggleLease lets a machine restart, or takes the permission back.
func (h *stateMachine) toggleLease(t *rapid.T) {
	m := h.nodes[h.pick(t, func(roles.NodeID, *simNode) bool { return true })]
	m.lease = !m.lease
}

// loseMaster takes a master away for longer than any patience, under the eyes of one coordinator.
func (h *stateMachine) loseMaster(t *rapid.T) {
	id := h.pick(t, func(id roles.NodeID, _ *simNode) bool {
		return h.state.Roles[id].IsMaster() && id != h.coordinator
	})
	h.lose(t, id)
	h.now += 3 * time.Minute
}

// corruptMaster is a power cut after which one master of three or more cannot read its data.
func (h *stateMachine) corruptMaster(t *rapid.T) {
	sound := h.tiebreakerVotes()
	for _, owner := range h.etcd {
		if h.state.IsMember(owner) { // else it was thrown out, and does not run any more
			sound++
		}
	}
	if sound-1 <= (len(h.etcd)+h.tiebreakerVotes())/2 || h.lacksData() {
		t.Skip("etcd needs it")
	}
	h.corrupt(h.pick(t, func(id roles.NodeID, m *simNode) bool { return m.up && h.memberOf(id) != "" }))
}

// lacksData tells whether a member of etcd has none any more. Without another one there may be no majority ever again.
func (h *stateMachine) lacksData() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(h.etcd)), func(id roles.NodeID) bool {
		return h.nodes[id].corrupt || h.nodes[id].data.Epoch == 0
	})
}

// strandSurvivor leaves etcd with two members of which one is lost, before anybody else has joined (history S16).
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
		t.Skip("etcd has not two members")
	}
	h.lose(t, h.pick(t, func(id roles.NodeID, _ *simNode) bool { return h.inService(id) && h.memberOf(id) != "" }))
	h.newCoordinator(t)
	h.now += FormationGracePeriod
}

// recoverLedger loses the majority for good, and goes on with one that has the cluster's data.
func (h *stateMachine) recoverLedger(t *rapid.T) {
	if !h.state.HasEtcd() || rapid.IntRange(0, 3).Draw(t, "rarely") > 0 {
		t.Skip("not this time")
	}
	survivor := h.pick(t, func(id roles.NodeID, m *simNode) bool {
		return h.inService(id) && m.ready && h.state.Roles[id].IsMaster() && h.memberOf(id) != "" && !m.Conflict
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
	h.deferredPlans, h.deferredExecutions, h.epoch.Formed = nil, nil, false // what others were about to do was for another generation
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

// doExecute checks that etcd is only ever cut down to one of two.
func (h *stateMachine) doExecute(t *rapid.T, r roles.Replacement) bool {
	survivor := h.state.HasEtcd() && len(h.etcd) > 0 && !h.isEtcdServing()
	owners := slices.Sorted(maps.Values(h.etcd))
	done := h.execute(r)
	if done && survivor {
		require.ElementsMatch(t, []roles.NodeID{r.Old, r.Survivor}, owners, "what others of etcd wrote is lost")
	}
	return done
}

// deferExecution is an executor that freezes between its look and its deed (history S14).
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

// checkCancellation is that only a removal that has not begun is called off, and that somebody is better off.
func (h *stateMachine) checkCancellation(t *rapid.T, state roles.State) {
	r := state.Replacement
	require.NotNil(t, r)
	require.True(t, r.Step == roles.StepRemove && !r.Started && r.Survivor == "", "called off when it cannot be undone")
	// Without an API server a worker that is gone cannot leave, and masters may wait for the end of that.
	stuck := state.CountsAsWorker(r.Old) && !h.isEtcdServing()
	require.True(t, h.inService(r.Old) || stuck, "called off for a dead node")
	if state.Roles[r.Old].IsMaster() {
		require.False(t, h.isEtcdServing(), "called off though etcd can do without it")
	}
}

// checkReplacement is the rule of replacement seen from outside.
func (h *stateMachine) checkReplacement(t *rapid.T, state roles.State, r roles.Replacement) {
	open := state.Replacement
	require.True(t, open == nil || open.Step == roles.StepJoin, "two replacements at a time")
	m := h.nodes[r.Old]
	require.False(t, m.lease && h.inService(r.Old) && state.Roles[r.Old].IsMaster(),
		"a master that is about to restart loses its place")
	if state.Roles[r.Old].IsMaster() {
		require.Greater(t, len(slotHolders(state)), 1, "the only master is replaced")
	}
	if _, requested := state.Requests[r.Old]; requested &&
		(open == nil || r.RemoveNode || r.Reason == "asked to "+string(roles.RequestReplace)) {
		return
	}
	if state.Policy.MasterCount() < len(slotHolders(state)) {
		require.Empty(t, r.Successor, "the site has too many masters, and gets another one")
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
	require.True(t, r.Successor != "" && h.inService(r.Successor) || r.Survivor != "",
		"replaced, and nobody takes the place")
	if state.HasEtcd() && r.EtcdMember != "" && r.Survivor == "" {
		require.True(t, h.isEtcdServing(), "replaced without a majority of etcd")
	}
	if r.Survivor != "" {
		require.False(t, h.isEtcdServing() || state.IsFormed(), "etcd is cut down without need")
		require.ElementsMatch(t, []roles.NodeID{r.Old, r.Survivor}, slices.Sorted(maps.Values(h.etcd)),
			"etcd is cut down to one of more than two")
	}
}
