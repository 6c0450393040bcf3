package kubernetes

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// stuckPods is a node whose pods can never be evicted.
type stuckPods struct{}

func (stuckPods) Drain(context.Context, k3s.Role, string, *admin.DrainState) ([]string, error) {
	return []string{"default/db-0"}, nil
}

func (stuckPods) Cordon(context.Context, k3s.Role, string) ([]admin.ProtectedPod, error) {
	return []admin.ProtectedPod{{Name: "default/db-0"}}, nil
}
func (stuckPods) Uncordon(context.Context, k3s.Role, string) error       { return nil }
func (stuckPods) ReplicasStarting(context.Context, string) (bool, error) { return true, nil }
func (stuckPods) DNSStarting(context.Context) (bool, error)              { return false, nil }

// rescheduledDNS is a drained node whose CoreDNS pod becomes ready elsewhere at the given time.
type rescheduledDNS struct {
	stuckPods
	ready time.Time
}

func (rescheduledDNS) Drain(context.Context, k3s.Role, string, *admin.DrainState) ([]string, error) {
	return nil, nil
}

func (d rescheduledDNS) DNSStarting(context.Context) (bool, error) {
	return time.Now().Before(d.ready), nil
}

func TestNodeDrainer_MasterWaitsBrieflyForClusterDNS(t *testing.T) {
	for startup, want := range map[time.Duration]time.Duration{0: 0, 7 * time.Second: 7 * time.Second, time.Hour: dnsReadyTimeout} {
		synctest.Test(t, func(t *testing.T) {
			b := controllertest.NewSingleNodeSite(t)
			start := time.Now()
			pods := &NodeDrainer{Cluster: rescheduledDNS{ready: start.Add(startup)}, K3s: &fakeK3s{state: k3s.State{Running: true}}}
			for !pods.Drain(t.Context(), b.Snapshot(), &start).IsZero() {
				time.Sleep(time.Second)
			}
			require.Equal(t, want, time.Since(start))
		})
	}
}

// A replacement only drains, so no budget holds it up for longer than this.
func TestNodeDrainer_EndsAtTimeout(t *testing.T) {
	for timeout, want := range map[rollout.DrainTimeout]time.Duration{
		0: 2 * time.Minute, rollout.DrainTimeout(10 * time.Minute): 10 * time.Minute, rollout.DrainTimeoutOff: 2 * time.Minute,
	} {
		synctest.Test(t, func(t *testing.T) {
			s := *controllertest.NewSingleNodeSite(t).Snapshot()
			s.Settings.DrainTimeout = timeout
			pods := &NodeDrainer{Cluster: stuckPods{}, K3s: &fakeK3s{state: k3s.State{Running: true}}}
			start := time.Now()
			for !pods.Drain(t.Context(), &s, &start).IsZero() {
				time.Sleep(time.Minute)
			}
			require.Equal(t, want, time.Since(start))
		})
	}
}

func TestNodeDrainer_IgnoresBudgetsInSiteOfOneNode(t *testing.T) {
	s := *controllertest.NewSingleNodeSite(t).Snapshot()
	s.State.Policy.Kubernetes = true
	pods := &NodeDrainer{Cluster: stuckPods{}, K3s: &fakeK3s{state: k3s.State{Running: true}}}
	protected, err := pods.Cordon(t.Context(), &s)
	require.NoError(t, err)
	require.Empty(t, protected)

	s.State.Members = append(slices.Clone(s.State.Members), roles.Member{ID: "offline"})
	protected, err = pods.Cordon(t.Context(), &s)
	require.NoError(t, err)
	require.NotEmpty(t, protected, "the other replica may be on the node that is offline")
}
