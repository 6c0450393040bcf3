package workloadtrial

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

type unreachableCluster struct{ slowCluster }

func (*unreachableCluster) ObserveWorkloads(context.Context) (all, error) {
	return nil, errors.New("connection refused")
}

// The API server of the coordinator, m1, is down.
func TestAssessor_NeedsABaselineUnlessAllAPIServersAreDown(t *testing.T) {
	for name, tc := range map[string]struct{ isPeerOnline, isPeerServing, waits bool }{
		"another master serves":  {isPeerOnline: true, isPeerServing: true, waits: true},
		"it is down there too":   {isPeerOnline: true},
		"that master is offline": {isPeerServing: true},
	} {
		t.Run(name, func(t *testing.T) {
			lan := controllertest.NewLANSite(t)
			lan.Publish("m2", site.Facts{Hostname: "m2", Kubernetes: site.KubernetesFacts{Serving: tc.isPeerServing}})
			s := lan.SnapshotOf("m1")
			in := rollout.Input{Configuration: "c2", ConfigurationPending: true, Machines: []*rollout.Machine{
				{ID: string(lan.ID("m2")), Master: true, Alive: tc.isPeerOnline},
				{ID: "w1", Alive: true, Request: rollout.RestartRequest{Subject: rollout.Configuration("c2")}},
			}}
			_, isDue := in.TrialToAssess()
			require.True(t, isDue)

			synctest.Test(t, func(t *testing.T) {
				a := Assessor{K3s: &controllertest.K3s{}, Cluster: &unreachableCluster{}, Requester: &simulation{}}
				for start := time.Now(); time.Since(start) <= stallTime; time.Sleep(step) {
					in.Workloads = a.Assess(t.Context(), s, in)
					require.Equal(t, tc.waits, len(rollout.Apply(in.State, rollout.Next(in)...).Leases) == 0)
				}
				require.Equal(t, tc.waits, in.Workloads.Wait.Code == condition.WorkloadsUnreadable)
			})
		})
	}
}
