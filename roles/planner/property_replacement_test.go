package planner

import (
	"maps"
	"slices"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/roles"
)

// lease lets a machine restart, or takes the permission back.
func (h *history) lease(t *rapid.T) {
	m := h.machines[h.pick(t, func(roles.NodeID, *machine) bool { return true })]
	m.lease = !m.lease
}

// loseMaster takes a master away for longer than any patience, under the eyes of one coordinator.
func (h *history) loseMaster(t *rapid.T) {
	id := h.pick(t, func(id roles.NodeID, _ *machine) bool {
		return h.state.Roles[id].IsMaster() && id != h.coordinator
	})
	h.lose(t, id)
	h.now += 3 * time.Minute
}

// damageOne is a power cut after which one master of three or more cannot read its data.
func (h *history) damageOne(t *rapid.T) {
	sound := h.thirds()
	for _, owner := range h.etcd {
		if h.state.IsMember(owner) { // else it was thrown out, and does not run any more
			sound++
		}
	}
	if sound-1 <= (len(h.etcd)+h.thirds())/2 || h.lacksData() {
		t.Skip("etcd needs it")
	}
	h.damage(h.pick(t, func(id roles.NodeID, m *machine) bool { return m.up && h.memberOf(id) != "" }))
}

// lacksData tells whether a member of etcd has none any more. Without another one there may be no majority ever again.
func (h *history) lacksData() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(h.etcd)), func(id roles.NodeID) bool {
		return h.machines[id].damaged || h.machines[id].data.Epoch == 0
	})
}

// strand leaves etcd with two members of which one is lost, before anybody else has joined (history S16).
func (h *history) strand(t *rapid.T) {
	if !h.state.HasEtcd() || h.state.Formed() {
		t.Skip("no control plane forms")
	}
	if len(h.etcd) == 1 {
		h.startKubernetes(t, h.pick(t, func(id roles.NodeID, _ *machine) bool {
			return h.inService(id) && h.state.Roles[id].IsMaster() && h.memberOf(id) == ""
		}))
	}
	if len(h.etcd) != 2 {
		t.Skip("etcd has not two members")
	}
	h.lose(t, h.pick(t, func(id roles.NodeID, _ *machine) bool { return h.inService(id) && h.memberOf(id) != "" }))
	h.newCoordinator(t)
	h.now += FormationGrace
}

// recoverOne loses the majority for good, and goes on with one that has the cluster's data.
func (h *history) recoverOne(t *rapid.T) {
	if !h.state.HasEtcd() || rapid.IntRange(0, 3).Draw(t, "rarely") > 0 {
		t.Skip("not this time")
	}
	survivor := h.pick(t, func(id roles.NodeID, m *machine) bool {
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
	h.late, h.looked, h.epoch.Formed = nil, nil, false // what others were about to do was for another generation
}

func (h *history) askForOne(t *rapid.T) {
	if rapid.IntRange(0, 3).Draw(t, "rarely") > 0 {
		t.Skip("not this time")
	}
	id := h.pick(t, func(id roles.NodeID, _ *machine) bool {
		_, asked := h.state.Requests[id]
		return h.state.IsMember(id) && !asked
	})
	all := []roles.Request{roles.RequestLeave, roles.RequestRemove, roles.RequestReplace}
	h.ask(id, rapid.SampledFrom(all).Draw(t, "request"))
}

func (h *history) executeNow(t *rapid.T) {
	if h.state.Replacement == nil {
		t.Skip("nobody is replaced")
	}
	before := h.etcdServes()
	h.doExecute(t, *h.state.Replacement)
	require.True(t, !before || h.etcdServes() || len(h.etcd) == 0, "a removal cost etcd its majority")
}

// doExecute checks that etcd is only ever cut down to one of two.
func (h *history) doExecute(t *rapid.T, r roles.Replacement) bool {
	alone := h.state.HasEtcd() && len(h.etcd) > 0 && !h.etcdServes()
	owners := slices.Sorted(maps.Values(h.etcd))
	done := h.execute(r)
	if done && alone {
		require.ElementsMatch(t, []roles.NodeID{r.Old, r.Survivor}, owners, "what others of etcd wrote is lost")
	}
	return done
}

// lookForLater is an executor that freezes between its look and its deed (history S14).
func (h *history) lookForLater(t *rapid.T) {
	if h.state.Replacement == nil {
		t.Skip("nobody is replaced")
	}
	h.looked = append(h.looked, *h.state.Replacement)
}

func (h *history) executeLate(t *rapid.T) {
	if len(h.looked) == 0 {
		t.Skip("nobody looked")
	}
	r := rapid.SampledFrom(h.looked).Draw(t, "looked")
	owner, there := h.etcd[r.Member]
	before := h.state.Replacement
	if !h.doExecute(t, r) {
		return
	}
	require.True(t, !there || owner == r.Old, "a late executor removed somebody else")
	if before == nil || before.Old != r.Old {
		require.Equal(t, before, h.state.Replacement, "a late executor moved another replacement on")
	}
}

// checkCallOff is that only a removal that has not begun is called off, and that somebody is better off.
func (h *history) checkCallOff(t *rapid.T, state roles.State) {
	r := state.Replacement
	require.NotNil(t, r)
	require.True(t, r.Step == roles.StepRemove && !r.Begun && r.Survivor == "", "called off when it cannot be undone")
	// Without an API server a worker that is gone cannot leave, and masters may wait for the end of that.
	stuck := state.CountsAsWorker(r.Old) && !h.etcdServes()
	require.True(t, h.inService(r.Old) || stuck, "called off for a dead node")
	if state.Roles[r.Old].IsMaster() {
		require.False(t, h.etcdServes(), "called off though etcd can do without it")
	}
}

// checkReplacement is the rule of replacement seen from outside.
func (h *history) checkReplacement(t *rapid.T, state roles.State, r roles.Replacement) {
	open := state.Replacement
	require.True(t, open == nil || open.Step == roles.StepJoin, "two replacements at a time")
	m := h.machines[r.Old]
	require.False(t, m.lease && h.inService(r.Old) && state.Roles[r.Old].IsMaster(),
		"a master that is about to restart loses its place")
	if state.Roles[r.Old].IsMaster() {
		require.Greater(t, len(placeHolders(state)), 1, "the only master is replaced")
	}
	if _, asked := state.Requests[r.Old]; asked &&
		(open == nil || r.Gone || r.Reason == "asked to "+string(roles.RequestReplace)) {
		return
	}
	if state.Policy.Masters() < len(placeHolders(state)) {
		require.Empty(t, r.Successor, "the site has too many masters, and gets another one")
		return
	}
	require.False(t, m.lease, "the holder of a reboot lease is replaced")
	require.True(t, state.Policy.DynamicRoles, "replaced though it was only to be reported")
	require.False(t, h.inService(r.Old), "a live master is replaced")
	after := state.Policy.ReplaceAfter
	if !state.Formed() {
		after = min(after, FormationGrace)
	}
	require.GreaterOrEqual(t, h.now-max(h.office, h.lastSeen[r.Old]), after, "a master is replaced too early")
	require.True(t, r.Successor != "" && h.inService(r.Successor) || r.Survivor != "",
		"replaced, and nobody takes the place")
	if state.HasEtcd() && r.Member != "" && r.Survivor == "" {
		require.True(t, h.etcdServes(), "replaced without a majority of etcd")
	}
	if r.Survivor != "" {
		require.False(t, h.etcdServes() || state.Formed(), "etcd is cut down without need")
		require.ElementsMatch(t, []roles.NodeID{r.Old, r.Survivor}, slices.Sorted(maps.Values(h.etcd)),
			"etcd is cut down to one of more than two")
	}
}
