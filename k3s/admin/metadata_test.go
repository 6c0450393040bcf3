package admin

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/flags"
	"github.com/muster-edge/muster/k3s/kubeapi/kubeapitest"
)

const testNodeKey = "n1"

func TestSyncLabels_RemovesOnlyItsOwn(t *testing.T) {
	api := &kubeapitest.Server{}
	api.Put(t, testNodeKey, `{"metadata": {"name": "n1", "labels": {"zone": "hall", "manual": "1"}}}`)
	c := newTestCluster(t, k3s.Agent, api)
	sync := func(labels, want map[string]string) {
		t.Helper()
		_, err := c.SyncLabels(t.Context(), "n1", labels)
		require.NoError(t, err)
		var n nodeObject
		require.True(t, api.Get(t, testNodeKey, &n))
		require.Equal(t, want, n.Labels)
	}
	sync(map[string]string{"zone": "hall", "a": ""}, map[string]string{"zone": "hall", "a": "", "manual": "1"})
	sync(map[string]string{"a": "2"}, map[string]string{"a": "2", "manual": "1"})
	sync(nil, map[string]string{"manual": "1"})
	api.FailWrites(500)
	sync(nil, map[string]string{"manual": "1"})
}

func TestSyncTaints_KeepsOtherTaints(t *testing.T) {
	api := &kubeapitest.Server{}
	api.Put(t, testNodeKey, `{"metadata": {"name": "n1"},
		"spec": {"taints": [{"key": "manual", "effect": "NoExecute", "timeAdded": "2026-01-01T00:00:00Z"}]}}`)
	c := newTestCluster(t, k3s.Server, api)
	added := metav1.NewTime(time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC).Local())
	manual := corev1.Taint{Key: "manual", Effect: "NoExecute", TimeAdded: &added}
	var owned []flags.Taint
	sync := func(taints string, want ...corev1.Taint) {
		t.Helper()
		var err error
		owned, err = c.SyncTaints(t.Context(), "n1", TaintRequest{Taints: flags.ParseTaints(taints), Owned: owned})
		require.NoError(t, err)
		require.Equal(t, taints, flags.FormatTaints(owned))
		var n nodeObject
		require.True(t, api.Get(t, testNodeKey, &n))
		require.Equal(t, want, n.Spec.Taints)
	}
	sync("camera=yes:NoSchedule", manual, corev1.Taint{Key: "camera", Value: "yes", Effect: "NoSchedule"})
	sync("camera=no:NoSchedule", manual, corev1.Taint{Key: "camera", Value: "no", Effect: "NoSchedule"})
	sync("", manual)
}

func TestUnmanagedMetadata_ListsWhatANewNodeWouldLack(t *testing.T) {
	api := &kubeapitest.Server{}
	api.Put(t, testNodeKey, `{"metadata": {"name": "n1",
		"annotations": {
			"muster/labels": "zone=hall,edited=1,node-restriction.kubernetes.io/trusted=true",
			"muster/taints": "gpu=true:NoSchedule"},
		"labels": {
			"kubernetes.io/hostname": "n1", "beta.kubernetes.io/os": "linux", "node.kubernetes.io/instance-type": "k3s",
			"node-role.kubernetes.io/control-plane": "true", "node-role.kubernetes.io/etcd": "true",
			"p2p.k3s.cattle.io/enabled": "true", "muster.node-restriction.kubernetes.io/out-of-service": "",
			"zone": "hall", "edited": "2", "svccontroller.k3s.cattle.io/enablelb": "true",
			"node-role.kubernetes.io/storage": "", "node-restriction.kubernetes.io/trusted": "true"}},
		"spec": {"taints": [
			{"key": "gpu", "value": "true", "effect": "NoSchedule"}, {"key": "manual", "effect": "NoExecute"},
			{"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"}]}}`)
	c := newTestCluster(t, k3s.Server, api)
	found, err := c.UnmanagedMetadata(t.Context(), "n1")
	require.NoError(t, err)
	require.Equal(t, []string{
		"manual:NoExecute", "node-restriction.kubernetes.io/trusted=true", "node-role.kubernetes.io/storage=",
		"edited=2", "svccontroller.k3s.cattle.io/enablelb=true",
	}, found)

	found, err = c.UnmanagedMetadata(t.Context(), "unregistered")
	require.NoError(t, err)
	require.Empty(t, found)

	_, err = (&Cluster{Root: t.TempDir()}).UnmanagedMetadata(t.Context(), "n1")
	require.Error(t, err, "no answer is not an empty list")
}

func nodeWithTaints(list string) *nodeObject {
	n := &nodeObject{}
	n.Labels, n.Annotations = map[string]string{}, map[string]string{}
	for _, t := range flags.ParseTaints(list) {
		n.Spec.Taints = append(n.Spec.Taints, corev1.Taint{Key: t.Key, Value: t.Value, Effect: corev1.TaintEffect(t.Effect)})
	}
	return n
}

func TestTaintRequest_RemovesTaintFromRegistrationOnlyWithAuthority(t *testing.T) {
	const text = "a:NoSchedule"
	taints := flags.ParseTaints(text)
	for name, c := range map[string]struct {
		authority TaintRequest
		refused   string
	}{
		"master":               {TaintRequest{Trusted: true, Required: taints}, ""},
		"leaving the site":     {TaintRequest{Known: taints}, ""},
		"required by the site": {TaintRequest{Known: taints, Required: taints}, text},
		"only the worker says": {TaintRequest{}, text},
	} {
		n, claim := nodeWithTaints(text), c.authority
		claim.Taints = taints
		c.authority.Owned = claim.apply(n)
		c.authority.apply(n)
		require.Equal(t, c.refused, n.Annotations[refusedAnnotation], name)
		require.Equal(t, c.refused == "", len(n.Spec.Taints) == 0, name)

		n.Spec.Taints = nil // the remedy
		c.authority.apply(n)
		require.Equal(t, nodeWithTaints(""), n, name)
	}
}

func TestTaintRequest_LeavesStartupTaintRemoved(t *testing.T) {
	n, r := nodeWithTaints(""), TaintRequest{Taints: flags.ParseTaints("node.cilium.io/agent-not-ready:NoExecute")}
	r.apply(n)
	n.Spec.Taints = nil
	r.apply(n)
	require.Empty(t, n.Spec.Taints)
}

// The worker controls its requests and its annotations.
func TestTaintRequest_NeverLetsWorkerShedTaint(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		list := rapid.Custom(func(t *rapid.T) []flags.Taint {
			all := flags.ParseTaints("admin=1:NoSchedule,site=1:NoSchedule,own:NoExecute")
			all = append(all, flags.ParseTaints("admin=2:NoSchedule,site=2:NoSchedule")...)
			return flags.ParseTaints(flags.FormatTaints(rapid.SliceOf(rapid.SampledFrom(all)).Draw(t, "taints")))
		})
		n, site := nodeWithTaints("admin=1:NoSchedule,site=1:NoSchedule"), flags.ParseTaints("site=1:NoSchedule")
		protected := slices.Clone(n.Spec.Taints)
		var owned []flags.Taint
		for range 6 {
			if rapid.Bool().Draw(t, "forge") {
				n.annotate(taintsAnnotation, flags.FormatTaints(list.Draw(t, "record")))
			}
			request := list.Draw(t, "request")
			owned = TaintRequest{Taints: request, Known: site, Required: site, Owned: owned}.apply(n)
			require.Subset(t, slices.Concat(request, site), owned, "the ledger record stays small")
			require.Subset(t, n.Spec.Taints, protected)
		}
	})
}
