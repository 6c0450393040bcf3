package coordinator

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

type policyCluster struct {
	hasPolicies bool
	rejected    condition.List
	err         error
}

func (c *policyCluster) ApplyPolicies(context.Context, []string, int) (condition.List, error) {
	c.hasPolicies = c.err == nil
	return c.rejected, c.err
}

func (c *policyCluster) RemovePolicies(context.Context) error {
	c.hasPolicies = false
	return nil
}

func newAdmissionPolicies(t *testing.T, cluster *policyCluster, serving bool) *AdmissionPolicies {
	return &AdmissionPolicies{
		Env: controllertest.Env(nil), K3s: &controllertest.K3s{Serving: serving}, Cluster: cluster,
		OffFile: filepath.Join(t.TempDir(), PoliciesOffFile),
	}
}

func TestAdmissionPolicies_DelayNewClusterOnlyBriefly(t *testing.T) {
	s := controllertest.NewLANSite(t)
	s.Put(roles.KeyEpoch, roles.Epoch{N: 1, Init: s.ID("m2")}) // m1 is the coordinator
	rejected := condition.AdmissionPolicyRejected.New("policy", "p", "error", "not found").List()
	for name, c := range map[string]struct {
		cluster policyCluster
		runs    int
	}{
		"applied":  {policyCluster{}, 1},
		"rejected": {policyCluster{rejected: rejected}, 1},
		"failing":  {policyCluster{err: errors.New("timeout")}, maxPolicyAttempts},
	} {
		a, snapshot := newAdmissionPolicies(t, &c.cluster, true), s.SnapshotOf("m2")
		snapshot.LeaderSince = time.Time{}
		for range c.runs {
			require.False(t, a.IsSettled(), name)
			result, err := a.Reconcile(t.Context(), snapshot)
			require.Equal(t, c.cluster.err, err, name)
			require.Equal(t, c.cluster.rejected, result.Conditions, name)
		}
		require.True(t, a.IsSettled(), name)
	}
}

func TestAdmissionPolicies_AreTurnedOffByAnyMasterButNoWorker(t *testing.T) {
	s, cluster := controllertest.NewLANSite(t), &policyCluster{}
	s.Join("w", roles.Worker)
	nodes := map[string]*AdmissionPolicies{
		"m1": newAdmissionPolicies(t, cluster, true),
		"m2": newAdmissionPolicies(t, cluster, false), // in a crash loop
		"w":  newAdmissionPolicies(t, cluster, false),
	}
	// run runs a node and then the coordinator, and returns the coordinator's conditions.
	run := func(name string) condition.List {
		var f site.Facts
		nodes[name].ReportFacts(&f)
		s.Publish(name, f)
		_, err := nodes[name].Reconcile(t.Context(), s.SnapshotOf(name))
		require.NoError(t, err)
		snapshot := s.SnapshotOf("m1")
		snapshot.LeaderSince = time.Unix(1, 0)
		result, err := nodes["m1"].Reconcile(t.Context(), snapshot)
		require.NoError(t, err)
		return result.Conditions
	}
	require.NoError(t, os.WriteFile(nodes["w"].OffFile, nil, 0o600))
	require.Empty(t, run("w"))
	require.True(t, cluster.hasPolicies)

	require.NoError(t, os.WriteFile(nodes["m2"].OffFile, nil, 0o600))
	require.True(t, run("m2").Has(condition.AdmissionPoliciesOff))
	require.False(t, cluster.hasPolicies)

	require.NoError(t, os.Remove(nodes["m2"].OffFile))
	require.Empty(t, run("m2"))
	require.True(t, cluster.hasPolicies)
}
