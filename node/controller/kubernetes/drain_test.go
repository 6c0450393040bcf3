package kubernetes

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// fakePods is a node whose pods leave, are protected and become ready elsewhere until the given times after the start.
type fakePods struct {
	Drainer

	leaving, protected, dnsStarting time.Duration
	err                             error
	dnsErr                          error
	start                           time.Time
}

func (p fakePods) Drain(_ context.Context, _ k3s.Role, _ string, state *admin.DrainState) (leaving []string, err error) {
	state.Protected = nil
	switch elapsed := time.Since(p.start); {
	case elapsed < p.protected:
		state.Protected = []admin.ProtectedPod{{Name: "default/db-0"}}
		state.WasBlocked = true
	case elapsed < p.leaving:
		leaving = []string{"db-0"}
	}
	return leaving, p.err
}

func (p fakePods) DNSStarting(context.Context) (bool, error) {
	return time.Since(p.start) < p.dnsStarting, p.dnsErr
}

// drainDuration returns how long a master drains, in a site whose other node is offline.
func drainDuration(t *testing.T, pods fakePods, timeout rollout.DrainTimeout, canEvict bool) (d time.Duration) {
	synctest.Test(t, func(t *testing.T) {
		s := *controllertest.NewSingleNodeSite(t).Snapshot()
		s.State.Members = append(slices.Clone(s.State.Members), roles.Member{ID: "offline"})
		s.Settings.DrainTimeout = timeout
		pods.start = time.Now()
		drainer := &NodeDrainer{Cluster: pods, K3s: &fakeK3s{state: k3s.State{Running: true}}}
		state := &admin.DrainState{Start: pods.start, CanEvict: canEvict}
		for !drainer.Drain(t.Context(), &s, state).IsZero() {
			time.Sleep(time.Second)
		}
		d = time.Since(pods.start)
	})
	return d
}

func TestNodeDrainer_MasterWaitsBrieflyForClusterDNS(t *testing.T) {
	for startup, want := range map[time.Duration]time.Duration{0: 0, 7 * time.Second: 7 * time.Second, time.Hour: dnsReadyTimeout} {
		require.Equal(t, want, drainDuration(t, fakePods{dnsStarting: startup}, 0, true))
	}
	require.Equal(t, dnsReadyTimeout, drainDuration(t, fakePods{dnsErr: kubeapi.ErrTooLarge}, 0, true))
}

// A replacement only drains, so no budget holds it up for longer than this.
func TestNodeDrainer_EndsAtTimeout(t *testing.T) {
	for timeout, want := range map[rollout.DrainTimeout]time.Duration{
		0: 2 * time.Minute, rollout.DrainTimeout(10 * time.Minute): 10 * time.Minute, rollout.DrainTimeoutOff: 2 * time.Minute,
	} {
		require.Equal(t, want, drainDuration(t, fakePods{leaving: time.Hour}, timeout, true))
		require.Equal(t, want, drainDuration(t, fakePods{protected: time.Hour}, timeout, true))
		require.Equal(t, want, drainDuration(t, fakePods{protected: time.Hour}, timeout, false), "a replica may be offline")
	}
}

func TestNodeDrainer_GivesReleasedPodTimeToTerminate(t *testing.T) {
	require.Equal(t, 3*time.Minute, drainDuration(t, fakePods{protected: 2 * time.Minute, leaving: 3 * time.Minute}, 0, true))
	require.Equal(t, 4*time.Minute, drainDuration(t, fakePods{protected: 2 * time.Minute, leaving: time.Hour}, 0, true))
}

func TestNodeDrainer_EndsWithoutKubernetesAPI(t *testing.T) {
	pods := fakePods{err: errors.New("connection refused")}
	require.Equal(t, budgetCheckTimeout, drainDuration(t, pods, 0, false), "one failed check proves nothing")
	require.Equal(t, 2*time.Minute, drainDuration(t, pods, 0, true), "other pods may be terminating")
	require.Equal(t, budgetCheckTimeout, drainDuration(t, fakePods{err: kubeapi.ErrNotReady}, 0, true))
}

// failingPods is a node whose pods never leave. Its drain fails with the error for the time since the start.
type failingPods struct {
	Drainer

	errAt func(time.Duration) error
}

func (p failingPods) Drain(_ context.Context, _ k3s.Role, _ string, state *admin.DrainState) ([]string, error) {
	return []string{"db-0"}, p.errAt(time.Since(state.Start))
}

func TestNodeDrainer_FailsUnlessAPIServerIsDown(t *testing.T) {
	const timeout = 2 * time.Minute
	unreadable, down := kubeapi.ErrTooLarge, kubeapi.ErrNotReady
	// The error is different from the timeout on, for this long.
	for name, c := range map[string]struct {
		usual, different error
		duration         time.Duration
		want             condition.Code
		wantAfter        time.Duration
	}{
		"unreadable":           {usual: unreadable, want: condition.DrainFailed},
		"down":                 {usual: down},
		"one failed step":      {different: unreadable, duration: time.Second, wantAfter: time.Second},
		"one failed /readyz":   {unreadable, down, time.Second, condition.DrainFailed, time.Second},
		"becomes unreadable":   {nil, unreadable, time.Hour, condition.DrainFailed, budgetCheckTimeout - time.Second},
		"goes down for longer": {unreadable, down, time.Hour, "", budgetCheckTimeout - time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := *controllertest.NewSingleNodeSite(t).Snapshot()
				s.State.Members = append(slices.Clone(s.State.Members), roles.Member{ID: "offline"})
				pods := failingPods{errAt: func(elapsed time.Duration) error {
					if elapsed >= timeout && elapsed < timeout+c.duration {
						return c.different
					}
					return c.usual
				}}
				drainer := &NodeDrainer{Cluster: pods, K3s: &fakeK3s{state: k3s.State{Running: true}}}
				state := &admin.DrainState{CanEvict: true, MustSucceed: true}
				wait := drainer.Drain(t.Context(), &s, state)
				for !wait.IsZero() && wait.Code != condition.DrainFailed {
					time.Sleep(time.Second)
					wait = drainer.Drain(t.Context(), &s, state)
				}
				require.Equal(t, c.want, wait.Code)
				require.Equal(t, timeout+c.wantAfter, time.Since(state.Start))
			})
		})
	}
}

func TestNodeDrainer_IgnoresBudgetsInSiteOfOneNode(t *testing.T) {
	pods := &NodeDrainer{Cluster: fakePods{protected: time.Hour, start: time.Now()}, K3s: &fakeK3s{state: k3s.State{Running: true}}}
	var state admin.DrainState
	require.Zero(t, pods.Drain(t.Context(), controllertest.NewSingleNodeSite(t).Snapshot(), &state))
	require.Empty(t, state.Protected)
}

func TestDrainWithoutLease_EndsAtTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := *controllertest.NewSingleNodeSite(t).Snapshot()
		s.State.Members = append(slices.Clone(s.State.Members), roles.Member{ID: "offline"})
		s.Settings.DrainTimeout = rollout.DrainTimeoutOff
		pods := fakePods{protected: time.Minute, leaving: time.Hour, start: time.Now()}
		c := &Controller{Pods: &NodeDrainer{Cluster: pods, K3s: &fakeK3s{state: k3s.State{Running: true}}}}
		c.drain.CanEvict = true
		for !c.drainWithoutLease(t.Context(), &s).IsZero() {
			time.Sleep(time.Second)
		}
		require.Equal(t, s.Settings.DrainTimeout.Limit(), time.Since(pods.start))
	})
}

// A promoted worker has no credentials yet with which to ask for cluster DNS.
func TestDrain_OfSuccessorDoesNotWaitForDNS(t *testing.T) {
	s := *controllertest.NewSingleNodeSite(t).Snapshot()
	s.State.Members = append(slices.Clone(s.State.Members), roles.Member{ID: "lost"})
	s.State.RoleGenerations = map[roles.NodeID]roles.RoleGeneration{s.Self: {N: 1}}
	drainer := &NodeDrainer{Cluster: fakePods{dnsErr: errors.New("no kubeconfig")}, K3s: &fakeK3s{state: k3s.State{Running: true}}}
	require.Zero(t, drainer.Drain(t.Context(), &s, &admin.DrainState{CanEvict: true}))
}
