package admin

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/kubeapi/kubeapitest"
)

const (
	coreDNSKey       = "deployments/kube-system/coredns"
	traefikKey       = "deployments/kube-system/traefik"
	traefikChartKey  = "helmcharts/kube-system/traefik"
	traefikConfigKey = "helmchartconfigs/kube-system/traefik"
)

// addonCluster has the Node n1, and K3s's add-ons with one replica each.
type addonCluster struct {
	kubeapitest.Server
	service     fakeService
	autoscalers string
	cluster     *Cluster
}

func newAddonCluster(t *testing.T) *addonCluster {
	a := &addonCluster{}
	a.service = fakeService{t: t, other: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case strings.HasSuffix(r.URL.Path, "autoscalers"):
			fmt.Fprintf(w, `{"items": [%s]}`, a.autoscalers)
			return
		case r.URL.Path == "/api/v1/nodes":
			r.URL.Path = "/apis/core/v1/nodes"
		case r.URL.Path == systemChartConfig:
			r.URL.Path = "/apis/helm.cattle.io/v1/helmchartconfigs/kube-system"
		}
		a.ServeHTTP(w, r)
	})}
	a.cluster = newTestCluster(t, k3s.Server, &a.service)
	a.cluster.propagationDelay = time.Microsecond
	a.Put(t, "nodes/n1", `{}`)
	a.Put(t, coreDNSKey, coreDNSDeployment(1, "", `{"tolerations": [{"key": "CriticalAddonsOnly", "operator": "Exists"}]}`))
	a.Put(t, traefikKey, `{"spec": {"replicas": 1}}`)
	a.Put(t, traefikChartKey, `{"spec": {"chart": "https://%{KUBERNETES_API}%/static/charts/traefik-27.0.2.tgz"}}`)
	return a
}

func coreDNSDeployment(replicas int, setByMuster, podSpec string) string {
	return fmt.Sprintf(`{"metadata": {"annotations": {"objectset.rio.cattle.io/owner-name": "coredns", %q: %q}},
		"spec": {"replicas": %d, "template": {"spec": %s}}}`, replicasAnnotation, setByMuster, replicas, podSpec)
}

func (a *addonCluster) replicate(t *testing.T) []string {
	require.NoError(t, a.cluster.ReplicateAddons(t.Context(), true))
	return a.Changes()
}

func (a *addonCluster) coreDNSReplicas(t *testing.T) int {
	var d deployment
	require.True(t, a.Get(t, coreDNSKey, &d))
	return int(d.replicas())
}

func TestReplicateAddons_FollowsSuitableNodes(t *testing.T) {
	a := newAddonCluster(t)
	require.Empty(t, a.replicate(t))
	a.Put(t, "nodes/n2", `{"spec": {"taints": [{"key": "gpu", "effect": "NoSchedule"}]}}`)
	require.Empty(t, a.replicate(t))
	a.Put(t, "nodes/n2", `{"spec": {"taints": [{"key": "CriticalAddonsOnly", "value": "true", "effect": "NoExecute"}]}}`)
	require.Equal(t, []string{"PATCH " + coreDNSKey}, a.replicate(t))
	require.Equal(t, 2, a.coreDNSReplicas(t))
	a.Put(t, "nodes/n2", `{}`)
	require.Equal(t, []string{"POST " + traefikConfigKey}, a.replicate(t))
	a.Put(t, traefikKey, `{"spec": {"replicas": 2}}`)
	a.Put(t, "nodes/n2", `{"spec": {"taints": [{"key": "node.kubernetes.io/unreachable", "effect": "NoSchedule"}]}}`)
	require.Empty(t, a.replicate(t))
	a.Delete("nodes/n2")
	require.Equal(t, []string{"PATCH " + coreDNSKey, "DELETE " + traefikConfigKey}, a.replicate(t))
	require.Equal(t, 1, a.coreDNSReplicas(t))
}

func TestReplicateAddons_ReadsNodeWithUnparsableFields(t *testing.T) {
	a := newAddonCluster(t)
	a.Put(t, "nodes/n2", `{"metadata": {"managedFields": [{"time": "10000-01-01T01:00:00Z"}]},
		"status": {"capacity": {"cpu": "not parsed"}}}`)
	require.Contains(t, a.replicate(t), "PATCH "+coreDNSKey)
}

func TestReplicateAddons_LeavesUsersChoicesAlone(t *testing.T) {
	for name, objects := range map[string]map[string]string{
		"disabled":   {coreDNSKey: "", traefikKey: ""},
		"scaled up":  {coreDNSKey: coreDNSDeployment(3, "2", "{}"), traefikKey: `{"spec": {"replicas": 3}}`},
		"scaled off": {coreDNSKey: coreDNSDeployment(0, "", "{}"), traefikKey: `{"spec": {"replicas": 0}}`},
		"kept at one": {
			coreDNSKey: coreDNSDeployment(1, "2", "{}"), traefikConfigKey: `{"spec": {"valuesContent": "logs: {}"}}`,
		},
		"replaced": {coreDNSKey: `{"spec": {"replicas": 1}}`, traefikChartKey: `{"spec": {"chart": "traefik"}}`},
		"pinned":   {coreDNSKey: coreDNSDeployment(1, "", `{"nodeSelector": {"dns": "yes"}}`), traefikChartKey: ""},
	} {
		a := newAddonCluster(t)
		a.Put(t, "nodes/n2", `{}`)
		for key, object := range objects {
			if a.Delete(key); object != "" {
				a.Put(t, key, object)
			}
		}
		require.Empty(t, a.replicate(t), name)
	}
	a := newAddonCluster(t)
	a.Put(t, "nodes/n2", `{}`)
	a.autoscalers = `{"spec": {"scaleTargetRef": {"name": "coredns"}}}, {"spec": {"scaleTargetRef": {"name": "traefik"}}}`
	require.Empty(t, a.replicate(t), "autoscaled")
}

func TestReplicateAddons_SeparatesPodsOnceAnotherNodeIsAvailable(t *testing.T) {
	a := newAddonCluster(t)
	a.Delete(traefikKey)
	a.Put(t, coreDNSKey, coreDNSDeployment(2, "2", "{}"))
	a.Put(t, "nodes/n2", `{"spec": {"taints": [{"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"}]}}`)
	a.service.pods = map[string]*fakeReplica{"a": {node: "n1", ready: true}, "b": {node: "n1", ready: true}}
	a.replicate(t)
	a.Put(t, "nodes/n2", `{}`)
	require.NoError(t, a.cluster.ReplicateAddons(t.Context(), false))
	a.service.pods["b"].ready = false
	a.replicate(t)
	require.Empty(t, a.service.log)

	a.service.pods["b"].ready = true
	a.replicate(t)
	a.service.pods["c"] = &fakeReplica{node: "n2", ready: true}
	a.replicate(t)
	require.Equal(t, []string{"withdraw a", "evict a"}, a.service.log)
}
