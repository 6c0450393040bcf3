package k3s

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/upstream"
)

func TestDriver_RestartsK3sStuckOnLostServer(t *testing.T) {
	m := newMachine(t)
	d := m.driver()
	first := joiningServer()
	second := with(first, func(s *Spec) { s.ServerURL = "https://10.1.0.9:6443" })
	late := func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.join.since = d.join.since.Add(-joinTimeout)
	}
	require.NoError(t, d.Apply(t.Context(), first))
	before := m.waitStarts(1)
	late()
	require.NoError(t, d.Apply(t.Context(), first))
	require.Len(t, m.starts(), 1, "there is no other server")
	require.NoError(t, d.Apply(t.Context(), second))
	m.waitStarts(2)
	require.False(t, alive(before.PID))

	require.NoError(t, d.Apply(t.Context(), first))
	require.NoError(t, d.Apply(t.Context(), second))
	require.Len(t, m.starts(), 2, "it may be about to join")
	late()
	require.NoError(t, d.Apply(t.Context(), second))
	m.waitStarts(3) // it may have read either server

	require.NoError(t, d.Apply(t.Context(), first))
	late()
	m.write(upstream.EtcdWAL+"/0.wal", "of the cluster")
	require.NoError(t, d.Apply(t.Context(), first))
	require.Len(t, m.starts(), 3, "it has spoken to a server")
	require.NoError(t, d.Stop(t.Context()))
}

// A K3s agent forgets the other servers when its configured server changes.
func TestDriver_RestartsAgentWhenNoServerResponds(t *testing.T) {
	m := newMachine(t)
	api := newFakeAPI(t)
	api.install(m, upstream.KubeletKubeconfig)
	d := m.driver()
	first := with(worker(), func(s *Spec) { s.NodeName = "muster-2" })
	second := with(first, func(s *Spec) { s.ServerURL = "https://10.1.0.9:6443" })
	late := func() {
		d.mu.Lock()
		d.join.since = d.join.since.Add(-joinTimeout)
		d.mu.Unlock()
	}
	require.NoError(t, d.Apply(t.Context(), first))
	m.waitStarts(1)
	m.eventually(func() bool { return d.State().NodeReady }, "the node to be ready")
	require.NoError(t, d.Apply(t.Context(), second))
	late()
	d.trigger()
	m.eventually(func() bool {
		d.mu.Lock()
		defer d.mu.Unlock()
		return !d.join.timedOut(time.Now())
	}, "an answer to be heard")
	require.NoError(t, d.Apply(t.Context(), second))
	require.Len(t, m.starts(), 1, "a server answers it")

	api.setResponses(&api.node, respondWith(502))
	d.trigger()
	m.eventually(func() bool { return !d.State().NodeReady }, "nobody to answer")
	require.NoError(t, d.Apply(t.Context(), second))
	require.Len(t, m.starts(), 1, "one may be about to")
	late()
	require.NoError(t, d.Apply(t.Context(), second))
	m.waitStarts(2)
	late()
	require.NoError(t, d.Apply(t.Context(), second))
	require.Len(t, m.starts(), 2, "there is no other server")

	// A restarted agent does not know which server K3s was started with.
	require.NoError(t, d.Close())
	next := m.driver()
	require.NoError(t, next.Apply(t.Context(), second))
	require.Len(t, m.starts(), 2)
	next.mu.Lock()
	next.join.since = next.join.since.Add(-joinTimeout)
	next.mu.Unlock()
	require.NoError(t, next.Apply(t.Context(), second))
	m.waitStarts(3)
	require.NoError(t, next.Stop(t.Context()))
}

// A node must recover from `kubectl delete node`.
func TestDriver_RestartsK3sAfterNodeDeletion(t *testing.T) {
	m := newMachine(t)
	api := newFakeAPI(t)
	api.install(m, upstream.KubeletKubeconfig)
	d, node := m.driver(), with(worker(), func(s *Spec) { s.NodeName = "muster-2" })
	require.NoError(t, d.Apply(t.Context(), node))
	m.waitStarts(1)
	m.eventually(func() bool { return d.State().NodeReady }, "the node to be ready")
	api.setResponses(&api.node, respondWith(404))
	d.trigger()
	m.eventually(func() bool { return d.State().NodeMissing }, "the node to be missing")
	require.NoError(t, d.Apply(t.Context(), node))
	require.Len(t, m.starts(), 1, "it may be about to come back")
	d.mu.Lock()
	d.registered.missingSince = d.registered.missingSince.Add(-nodeMissingTimeout)
	d.mu.Unlock()
	require.NoError(t, d.Apply(t.Context(), node))
	m.waitStarts(2)
	require.NoError(t, d.Apply(t.Context(), node))
	require.Len(t, m.starts(), 2, "once")
	require.NoError(t, d.Stop(t.Context()))
}

func TestJoinState_ResetsTimeoutAfterOutage(t *testing.T) {
	begun := time.Date(2026, 12, 20, 12, 0, 0, 0, time.UTC)
	at := func(seconds int) time.Time { return begun.Add(time.Duration(seconds) * time.Second) }
	j := joinState{server: "one", since: begun, lastAssigned: begun}
	for s := 10; s <= 60; s += 10 {
		j = j.withTarget("two", at(s))
		require.Equal(t, s == 60, j.timedOut(at(s)))
	}
	j = j.withTarget("two", at(300)) // all masters were down, and one is back
	require.False(t, j.timedOut(at(300)))
	require.False(t, j.withResponse(at(330)).timedOut(at(380)), "K3s has found it")
	for s := 310; s <= 360; s += 10 {
		j = j.withTarget("two", at(s))
	}
	require.True(t, j.timedOut(at(360)))
}
