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

const coreDNSKey = "deployments/kube-system/coredns"

// addonCluster has the Node n1, and K3s's CoreDNS with one replica.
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
		}
		a.ServeHTTP(w, r)
	})}
	a.cluster = newTestCluster(t, k3s.Server, &a.service)
	a.cluster.propagationDelay = time.Microsecond
	a.Put(t, "nodes/n1", `{}`)
	a.Put(t, coreDNSKey, coreDNSDeployment(1, "", `{"tolerations": [{"key": "CriticalAddonsOnly", "operator": "Exists"}]}`))
	return a
}

func coreDNSDeployment(replicas int, setByMuster, podSpec string) string {
	return fmt.Sprintf(`{"metadata": {"annotations": {"objectset.rio.cattle.io/owner-name": "coredns", %q: %q}},
		"spec": {"replicas": %d, "template": {"spec": %s}}}`, replicasAnnotation, setByMuster, replicas, podSpec)
}

func (a *addonCluster) replicate(t *testing.T) []string {
	require.NoError(t, a.cluster.ReplicateCoreDNS(t.Context()))
	return a.Changes()
}

func (a *addonCluster) coreDNSReplicas(t *testing.T) int {
	var d deployment
	require.True(t, a.Get(t, coreDNSKey, &d))
	return int(d.replicas())
}

func TestReplicateCoreDNS_FollowsSuitableNodes(t *testing.T) {
	a := newAddonCluster(t)
	require.Empty(t, a.replicate(t))
	a.Put(t, "nodes/n2", `{"spec": {"taints": [{"key": "gpu", "effect": "NoSchedule"}]}}`)
	require.Empty(t, a.replicate(t))
	a.Put(t, "nodes/n2", `{"spec": {"taints": [{"key": "CriticalAddonsOnly", "value": "true", "effect": "NoExecute"}]}}`)
	require.Equal(t, []string{"PATCH " + coreDNSKey}, a.replicate(t))
	require.Equal(t, 2, a.coreDNSReplicas(t))
	a.Put(t, "nodes/n2", `{}`)
	require.Empty(t, a.replicate(t))
	a.Put(t, "nodes/n2", `{"spec": {"taints": [{"key": "node.kubernetes.io/unreachable", "effect": "NoSchedule"}]}}`)
	require.Empty(t, a.replicate(t))
	a.Delete("nodes/n2")
	require.Equal(t, []string{"PATCH " + coreDNSKey}, a.replicate(t))
	require.Equal(t, 1, a.coreDNSReplicas(t))
}

func TestReplicateCoreDNS_ReadsNodeWithUnparsableFields(t *testing.T) {
	a := newAddonCluster(t)
	a.Put(t, "nodes/n2", `{"metadata": {"managedFields": [{"time": "10000-01-01T01:00:00Z"}]},
		"status": {"capacity": {"cpu": "not parsed"}}}`)
	require.Contains(t, a.replicate(t), "PATCH "+coreDNSKey)
}

func TestReplicateCoreDNS_LeavesUsersChoicesAlone(t *testing.T) {
	for name, object := range map[string]string{
		"disabled":    "",
		"scaled up":   coreDNSDeployment(3, "2", "{}"),
		"scaled off":  coreDNSDeployment(0, "", "{}"),
		"kept at one": coreDNSDeployment(1, "2", "{}"),
		"replaced":    `{"spec": {"replicas": 1}}`,
		"pinned":      coreDNSDeployment(1, "", `{"nodeSelector": {"dns": "yes"}}`),
	} {
		a := newAddonCluster(t)
		a.Put(t, "nodes/n2", `{}`)
		if a.Delete(coreDNSKey); object != "" {
			a.Put(t, coreDNSKey, object)
		}
		require.Empty(t, a.replicate(t), name)
	}
	a := newAddonCluster(t)
	a.Put(t, "nodes/n2", `{}`)
	a.autoscalers = `{"spec": {"scaleTargetRef": {"name": "coredns"}}}`
	require.Empty(t, a.replicate(t), "autoscaled")
}
