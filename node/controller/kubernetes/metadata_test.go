package kubernetes

import (
	"context"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/api/condition/conditiontest"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/k3s/flags"
	"github.com/muster-edge/muster/k3s/upstream"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
)

type fakeNode struct {
	spec   k3s.Spec
	labels map[string]string
	status admin.TaintStatus
	calls  int
}

func (n *fakeNode) AppliedSpec() *k3s.Spec { return &n.spec }

func (n *fakeNode) SyncLabels(_ context.Context, _ string, labels map[string]string) (admin.TaintStatus, error) {
	n.labels = labels
	n.calls++
	return n.status, nil
}

func TestNodeMetadata_RequestsTaintsUntilTheNodeHasThem(t *testing.T) {
	node := &fakeNode{spec: k3s.Spec{NodeName: "n1", Args: []string{"--node-label=zone=kitchen"}}}
	m := &NodeMetadata{
		K3s: &controllertest.K3s{NodeReady: true}, Runner: node, Cluster: node, Root: t.TempDir(),
	}
	require.NoError(t, os.MkdirAll(m.Root+upstream.ConfigDir, 0o755))
	run := func(dropIn string, outdated condition.Condition, request *site.TaintRequest) {
		t.Helper()
		require.NoError(t, os.WriteFile(m.Root+upstream.ConfigDir+"/a.yaml", []byte(dropIn), 0o600))
		result, err := m.Reconcile(t.Context(), nil)
		require.NoError(t, err)
		conditiontest.Match(t, outdated, m.Outdated())
		require.Equal(t, request, result.ReportedFacts().Kubernetes.TaintRequest)
	}
	require.NotEmpty(t, m.Outdated(), "nothing was checked yet")

	const taint = "camera=yes:NoSchedule"
	run("node-taint: ['"+taint+"']", condition.TypeNodeStarting.Pending("taints"), &site.TaintRequest{Taints: taint})
	require.Equal(t, map[string]string{"zone": "kitchen"}, node.labels)
	node.status.Applied = flags.ParseTaints(taint)
	for range 2 {
		run("node-taint: ['"+taint+"']", condition.Condition{}, nil)
	}
	require.Equal(t, 2, node.calls, "an idle node does not ask again")

	run("damaged", condition.KubeNodeNotUpdated.New(), nil)
	run("", condition.TypeNodeStarting.Pending("taints"), &site.TaintRequest{})
	node.status.Refused = node.status.Applied
	run("", condition.KubeTaintRefused.New(), &site.TaintRequest{})
	node.status = admin.TaintStatus{}
	run("", condition.Condition{}, nil)

	node.spec.Env = map[string]string{"K3S_DEBUG": "true"}
	run("debug: false", condition.Condition{}, nil)
	result, err := m.Reconcile(t.Context(), nil)
	require.NoError(t, err)
	require.True(t, result.Conditions.Has(condition.K3sSettingConflict))
}
