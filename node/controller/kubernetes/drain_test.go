package kubernetes

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/roles/rollout"
)

// stuckPods is a node whose pods can never be evicted.
type stuckPods struct{}

func (stuckPods) Drain(context.Context, k3s.Role, string, *admin.DrainState) ([]string, error) {
	return []string{"default/db-0"}, nil
}
func (stuckPods) Uncordon(context.Context, k3s.Role, string) error { return nil }
func (stuckPods) DNSStarting(context.Context) (bool, error)        { return false, nil }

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

func TestNodeDrainer_UsesDrainTimeoutOfRollout(t *testing.T) {
	for name, c := range map[string]struct {
		timeout time.Duration
		want    time.Duration // 0 means that the drain never times out
	}{"nothing": {0, 2 * time.Minute}, "ten minutes": {10 * time.Minute, 10 * time.Minute}, "for ever": {-1, 0}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := controllertest.NewSingleNodeSite(t)
				s := b.Snapshot()
				target := rollout.Start{Target: rollout.Target{DrainTimeout: c.timeout}, Origin: "test"}
				_, err := s.CommitRollout(t.Context(), b.Ledger, target, rollout.GrantUpgrade(string(s.Self), rollout.Image{}))
				require.NoError(t, err)
				pods := &NodeDrainer{Cluster: stuckPods{}, K3s: &fakeK3s{state: k3s.State{Running: true}}}
				start, first := time.Now(), time.Now()
				for !pods.Drain(t.Context(), b.Snapshot(), &start).IsZero() && time.Since(first) < 24*time.Hour {
					time.Sleep(time.Minute)
				}
				if c.want == 0 {
					c.want = 24 * time.Hour
				}
				require.Equal(t, c.want, time.Since(first))
			})
		})
	}
}
