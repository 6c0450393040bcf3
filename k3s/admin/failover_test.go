package admin

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s"
)

const admittedToleration = `{"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute",
	"tolerationSeconds": 300}`

func podJSON(name, owner, spec string) string {
	return fmt.Sprintf(`{
		"metadata": {"name": %[1]q, "namespace": "shop", "uid": "uid-%[1]s", "resourceVersion": "3",
			"ownerReferences": [{"kind": %[2]q, "controller": %[3]t}]},
		"spec": {%[4]s},
		"status": {"conditions": [{"type": "Ready", "status": "True"}, {"type": "Gate", "status": "True", "new": 1}]}
	}`, name, owner, owner != "", spec)
}

func TestPod_FailsOverOnlyIfStatelessWithoutOwnToleration(t *testing.T) {
	volume := func(source string) string { return `"volumes": [{"name": "v", "` + source + `": {}}]` }
	tolerations := func(all ...string) string { return `"tolerations": [` + strings.Join(all, ",") + `]` }
	for _, test := range []struct {
		owner, spec         string
		failsOver, stranded bool
	}{
		{"ReplicaSet", tolerations(admittedToleration), true, false},
		{"ReplicationController", "", true, false},
		{"ReplicaSet", tolerations(admittedToleration, `{"operator": "Exists", "effect": "NoSchedule"}`), true, false},
		{"ReplicaSet", tolerations(admittedToleration, `{"key": "gpu", "operator": "Exists"}`), true, false},
		{"ReplicaSet", tolerations(strings.Replace(admittedToleration, "300", "600", 1)), false, false},
		{"ReplicaSet", tolerations(strings.Replace(admittedToleration, "300", "60", 1)), false, false},
		{"ReplicaSet", tolerations(`{"key": "node.kubernetes.io/unreachable"}`), false, false},
		{"ReplicaSet", tolerations(`{"operator": "Exists"}`), false, false},
		{"ReplicaSet", volume("projected"), true, false},
		{"ReplicaSet", volume("emptyDir"), true, false},
		{"ReplicaSet", volume("persistentVolumeClaim"), false, true},
		{"ReplicaSet", volume("ephemeral"), false, true},
		{"ReplicaSet", volume("nfs"), false, true},
		{"ReplicaSet", volume("addedInTheFuture"), false, true},
		{"StatefulSet", "", false, true},
		{"StatefulSet", tolerations(`{"operator": "Exists"}`), false, false},
		{"DaemonSet", volume("nfs"), false, false},
		{"Job", "", false, false},
		{"Node", "", false, false},
		{"", "", false, false},
	} {
		var p pod
		require.NoError(t, json.Unmarshal([]byte(podJSON("p", test.owner, test.spec)), &p))
		require.Equal(t, test.failsOver, p.failsOver(), "%+v", test)
		require.Equal(t, test.stranded, p.isStranded(), "%+v", test)
	}
}

// lostNode is an API server with the Node n1. It records writes without applying them.
type lostNode struct {
	ready, taints string
	pods, slices  []string
	conflict      string // the path of a write that fails
	writes        []string
	bodies        map[string]string
}

func (f *lostNode) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	node := fmt.Sprintf(`{
		"metadata": {"name": "n1", "resourceVersion": "7", "labels": {%q: ""}}, "spec": {"taints": [%s]},
		"status": {"conditions": [{"type": "Ready", "status": %q, "lastHeartbeatTime": "2026-01-01T00:00:00Z"}]}
	}`, outOfServiceLabel, f.taints, f.ready)
	switch path := strings.TrimPrefix(r.URL.Path, "/api/v1/"); {
	case path == f.conflict:
		w.WriteHeader(http.StatusConflict)
	case r.Method != http.MethodGet:
		body, _ := io.ReadAll(r.Body)
		f.writes, f.bodies[path] = append(f.writes, r.Method+" "+path), string(body)
	case path == "nodes":
		fmt.Fprintf(w, `{"items": [%s]}`, node)
	case path == "nodes/n1":
		fmt.Fprint(w, node)
	case path == "pods":
		fmt.Fprintf(w, `{"items": [%s]}`, strings.Join(f.pods, ","))
	case strings.HasSuffix(path, "/endpointslices"):
		fmt.Fprintf(w, `{"items": [%s]}`, strings.Join(f.slices, ","))
	case strings.HasSuffix(path, "kube-node-lease/leases/n1"):
		fmt.Fprint(w, `{"spec": {"renewTime": "2026-01-01T00:00:00.000000Z", "leaseDurationSeconds": 40}}`)
	}
}

func newLostNode(t *testing.T) (*Cluster, *lostNode) {
	f := &lostNode{
		ready: statusTrue, bodies: map[string]string{},
		pods: []string{podJSON("db", "StatefulSet", ""), podJSON("web", "ReplicaSet", "")},
	}
	return newTestCluster(t, k3s.Server, f), f
}

func TestNodeStatus_ReadsNodeAndLease(t *testing.T) {
	c, f := newLostNode(t)
	f.ready, f.taints = statusUnknown, `{"key": "node.kubernetes.io/unreachable", "effect": "NoSchedule"}`
	status, err := c.NodeStatus(t.Context(), "n1")
	require.NoError(t, err)
	require.Equal(t, NodeStatus{
		Unreachable: true, Tainted: true, RenewedAt: time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC),
		RenewInterval: 10 * time.Second,
	}, status)
}

func TestNodeStatus_AcceptsNodeWithoutLease(t *testing.T) {
	_, f := newLostNode(t)
	c := newTestCluster(t, k3s.Server, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.Contains(r.URL.Path, "kube-node-lease") {
			http.NotFound(w, r)
			return
		}
		f.ServeHTTP(w, r)
	}))
	status, err := c.NodeStatus(t.Context(), "n1")
	require.NoError(t, err)
	require.Equal(t, time.Unix(0, 0).UTC(), status.RenewedAt)
}

func TestMarkLost_ChangesNodeOnlyAfterAllPods(t *testing.T) {
	c, f := newLostNode(t)
	f.conflict = "namespaces/shop/pods/db/status"
	require.Error(t, c.MarkLost(t.Context(), "n1"))
	require.Equal(t, []string{"PATCH namespaces/shop/pods/web/status"}, f.writes)

	f.conflict, f.writes = "", nil
	require.NoError(t, c.MarkLost(t.Context(), "n1"))
	require.Equal(t, []string{
		"PATCH namespaces/shop/pods/db/status", "PATCH namespaces/shop/pods/web/status", "PATCH nodes/n1/status",
	}, f.writes)

	var p pod
	require.NoError(t, json.Unmarshal([]byte(f.bodies["namespaces/shop/pods/db/status"]), &p))
	require.Equal(t, "3", p.ResourceVersion)
	require.Equal(t, statusFalse, p.Status.Conditions.ready("status"))
	require.Equal(t, map[string]any{"type": "Gate", "status": "True", "new": 1.0}, p.Status.Conditions[1])
	var node nodeObject
	require.NoError(t, json.Unmarshal([]byte(f.bodies["nodes/n1/status"]), &node))
	require.Equal(t, "7", node.ResourceVersion)
	require.True(t, node.isUnreachable())
	require.Equal(t, "2026-01-01T00:00:00Z", node.Status.Conditions.ready("lastHeartbeatTime"))
}

func TestMarkLost_ChangesOnlyPodsOfUnreachableNode(t *testing.T) {
	c, f := newLostNode(t)
	f.ready = statusUnknown
	require.NoError(t, c.MarkLost(t.Context(), "n1"))
	require.Equal(t, []string{"PATCH namespaces/shop/pods/db/status", "PATCH namespaces/shop/pods/web/status"}, f.writes)
}

func TestEvictStateless_DeletesGracefullyByUID(t *testing.T) {
	c, f := newLostNode(t)
	evicted, err := c.EvictStateless(t.Context(), "n1")
	require.NoError(t, err)
	require.Equal(t, []string{"shop/web"}, evicted)
	require.Equal(t, []string{"DELETE namespaces/shop/pods/web"}, f.writes)
	require.JSONEq(t, `{"apiVersion": "v1", "kind": "DeleteOptions", "preconditions": {"uid": "uid-web"}}`,
		f.bodies["namespaces/shop/pods/web"])
}

func TestSetOutOfService_TaintsOnlyUnreachableNode(t *testing.T) {
	c, f := newLostNode(t)
	for _, f.ready = range []string{statusTrue, statusFalse} {
		require.ErrorIs(t, c.SetOutOfService(t.Context(), "n1"), ErrNodeReporting)
	}
	require.Empty(t, f.writes)
	f.ready = statusUnknown
	require.NoError(t, c.SetOutOfService(t.Context(), "n1"))
	require.Contains(t, f.bodies["nodes/n1"], outOfServiceTaint.Key)
}

func TestReturnToService_WaitsUntilNodeIsReadyWithoutStatefulPods(t *testing.T) {
	c, f := newLostNode(t)
	f.taints = `{"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}, {"key": "own", "effect": "NoExecute"}`
	requireRemaining := func() {
		_, remaining, err := c.ReturnToService(t.Context())
		require.NoError(t, err)
		require.Equal(t, []string{"n1"}, remaining)
		require.Empty(t, f.writes)
	}
	requireRemaining()
	f.ready, f.pods = statusUnknown, f.pods[1:]
	requireRemaining()

	f.ready = statusTrue
	returned, remaining, err := c.ReturnToService(t.Context())
	require.NoError(t, err)
	require.Equal(t, []string{"n1"}, returned)
	require.Empty(t, remaining)
	require.JSONEq(t, `{
		"metadata": {"resourceVersion": "7", "labels": {"`+outOfServiceLabel+`": null}, "annotations": {}},
		"spec": {"taints": [{"key": "own", "effect": "NoExecute"}]}
	}`, f.bodies["nodes/n1"])
}

func TestMarkLost_WithdrawsEndpointsWithoutControllerManager(t *testing.T) {
	endpoint := func(node string, serving bool) string {
		return fmt.Sprintf(`{"nodeName": %q, "zone": "a", "conditions": {"ready": %[2]t, "serving": %[2]t}}`, node, serving)
	}
	slice := func(name, manager string, endpoints ...string) string {
		return fmt.Sprintf(`{"endpoints": [%s], "metadata": {"name": %q, "namespace": "shop", "resourceVersion": "5",
			"labels": {"endpointslice.kubernetes.io/managed-by": %q}}}`, strings.Join(endpoints, ","), name, manager)
	}
	const kubernetes = "endpointslice-controller.k8s.io"
	c, f := newLostNode(t)
	f.pods, f.ready = nil, statusUnknown
	f.slices = []string{
		slice("raced", kubernetes, endpoint("n1", true)),
		slice("web", kubernetes, endpoint("n1", true), endpoint("n2", true)),
		slice("withdrawn", kubernetes, endpoint("n1", false)),
		slice("elsewhere", kubernetes, endpoint("n2", true)),
		slice("custom", "example.com", endpoint("n1", true)),
	}
	f.conflict = endpointSlicesPath("shop") + "/raced"
	require.NoError(t, c.MarkLost(t.Context(), "n1"))
	web := endpointSlicesPath("shop") + "/web"
	require.Equal(t, []string{"PATCH " + web}, f.writes)
	require.JSONEq(t, `{"metadata": {"resourceVersion": "5"}, "endpoints": [`+endpoint("n1", false)+","+endpoint("n2", true)+"]}",
		f.bodies[web])
}

func TestWithdrawPods_SparesNodeAndLastEndpoint(t *testing.T) {
	endpoint := func(pod, node string) string {
		return fmt.Sprintf(`{"nodeName": %q, "targetRef": {"namespace": "shop", "name": %q},
			"conditions": {"ready": true, "serving": true}}`, node, pod)
	}
	slice := func(name, service, endpoint string) string {
		return fmt.Sprintf(`{"endpoints": [%s], "metadata": {"name": %q, "namespace": "shop", "labels": {
			"endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io",
			"kubernetes.io/service-name": %q}}}`, endpoint, name, service)
	}
	c, f := newLostNode(t)
	f.slices = []string{
		slice("db-1", "db", endpoint("db", "n1")),
		slice("web-1", "web", endpoint("web", "n1")), slice("web-2", "web", endpoint("other", "n2")),
	}
	require.NoError(t, c.WithdrawPods(t.Context(), "n1"))
	require.Equal(t,
		[]string{"PATCH namespaces/shop/pods/web/status", "PATCH " + endpointSlicesPath("shop") + "/web-1"}, f.writes)
}

func TestRestorePods_ChangesOnlyWithdrawnPods(t *testing.T) {
	c, f := newLostNode(t)
	for i, reason := range []string{"ContainersNotReady", lostReason} {
		f.pods[i] = strings.Replace(f.pods[i], `"True"`, `"False", "reason": "`+reason+`"`, 1)
	}
	require.NoError(t, c.RestorePods(t.Context(), "n1"))
	require.Equal(t, []string{"PATCH namespaces/shop/pods/web/status"}, f.writes)
	var p pod
	require.NoError(t, json.Unmarshal([]byte(f.bodies["namespaces/shop/pods/web/status"]), &p))
	require.Equal(t, statusTrue, p.Status.Conditions.ready("status"))
}

func TestWatchLeases_OutlastsHostileLeases(t *testing.T) {
	c := newTestCluster(t, k3s.Server, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		const event = `{"object": {"metadata": {"name": %q, "annotations": {"a": %q}}, ` +
			`"spec": {"renewTime": %s}}}` + "\n"
		fmt.Fprintf(w, event, "huge", strings.Repeat("x", 256<<10), "null")
		fmt.Fprintf(w, event, "unreadable", "", `"soon"`)
		fmt.Fprintf(w, event, "n1", "", `"2026-01-01T00:00:00.000000Z"`)
	}))
	seen := map[string]time.Time{}
	require.NoError(t, c.WatchLeases(t.Context(), func(node string, renewedAt time.Time) { seen[node] = renewedAt }))
	require.Equal(t, map[string]time.Time{"n1": time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)}, seen)
}
