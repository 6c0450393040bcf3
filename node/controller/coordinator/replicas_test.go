package coordinator

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// fakeReplicas counts the checks, and has a number of crowded Deployments.
type fakeReplicas struct{ checks, crowded int }

func (f *fakeReplicas) ReplicateCoreDNS(context.Context) error {
	f.checks++
	return nil
}

func (f *fakeReplicas) Spread(_ context.Context, onlyDNS bool) (bool, error) {
	if onlyDNS || f.crowded == 0 {
		return false, nil
	}
	f.crowded--
	return true, nil
}

func TestMaySpread_WaitsForRestartsTrialsAndPause(t *testing.T) {
	for name, change := range map[string]func(*rollout.Input){
		"reboot request": func(v *rollout.Input) { v.Machines[0].Request.Subject = rollout.Reboot("") },
		"rollout":        func(v *rollout.Input) { v.State.Target.Digest = "sha256:new" },
		"trial":          func(v *rollout.Input) { v.State.Application.Mode = rollout.ModeTrial },
		"replacement":    func(v *rollout.Input) { v.BlockedReason = condition.TypeRestartPending.Pending("restored") },
		"pause":          func(v *rollout.Input) { v.State.Holds = map[string]rollout.HoldInfo{"": {}} },
	} {
		view := rollout.Input{Machines: []*rollout.Machine{{ID: "a", Alive: true}}}
		require.True(t, maySpread(view))
		change(&view)
		require.False(t, maySpread(view), name)
	}
}

func TestReplicas_ChecksOftenOnlyAfterChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, cluster := controllertest.NewSingleNodeSite(t), &fakeReplicas{}
		a := &Replicas{Cluster: cluster}
		checksDuring := func(d time.Duration) int {
			cluster.checks = 0
			for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(5 * time.Second) {
				_, err := a.Reconcile(t.Context(), s.Snapshot())
				require.NoError(t, err)
			}
			return cluster.checks
		}
		checksDuring(time.Hour)
		require.Equal(t, 6, checksDuring(time.Hour))
		s.Publish(func(f *site.Facts) { f.Kubernetes.NodeReady = false })
		require.Equal(t, 4, checksDuring(time.Minute))
		cluster.crowded = 10
		checksDuring(2 * time.Minute)
		require.Zero(t, cluster.crowded)
	})
}
