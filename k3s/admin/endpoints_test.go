package admin

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/k3s/upstream"
)

// fakeService is an API server with one Service and its pods.
type fakeService struct {
	t    *testing.T
	pods map[string]*fakeReplica
	// protected makes a PodDisruptionBudget block evictions. stalled keeps the EndpointSlice from following the pods.
	protected, stalled bool
	// unselected leaves the Service without pods.
	unselected bool
	// unreadable truncates the list of EndpointSlices.
	unreadable bool
	// afterWithdrawal runs once, after a pod has been made unready.
	afterWithdrawal func()
	// log lists the writes to pods.
	log []string
	// other serves the remaining requests.
	other http.Handler
}

type fakeReplica struct {
	node   string
	ready  bool
	reason string
	// created is an RFC 3339 time, and volumes are those of the pod's spec.
	created, volumes any
}

func (f *fakeService) pod(name string) map[string]any {
	p := f.pods[name]
	status := map[bool]string{true: statusTrue, false: statusFalse}[p.ready]
	return map[string]any{
		"metadata": map[string]any{
			"name": name, "namespace": systemNamespace, "resourceVersion": status, "creationTimestamp": p.created,
			"ownerReferences": []any{map[string]any{"kind": "ReplicaSet", "controller": true}},
		},
		"spec":   map[string]any{"nodeName": p.node, "volumes": p.volumes},
		"status": map[string]any{"conditions": conditions{{"type": "Ready", "status": status, "reason": p.reason}}},
	}
}

func (f *fakeService) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	respond := func(v any) { require.NoError(f.t, json.NewEncoder(w).Encode(v)) }
	parent, last := path.Base(path.Dir(r.URL.Path)), path.Base(r.URL.Path)
	items := []any{}
	switch {
	case last == "pods":
		for _, name := range slices.Sorted(maps.Keys(f.pods)) {
			selector := r.URL.Query().Get("fieldSelector")
			if !strings.Contains(selector, "nodeName") || strings.Contains(selector, "="+f.pods[name].node+",") {
				items = append(items, f.pod(name))
			}
		}
		respond(map[string]any{"items": items})
	case last == "endpointslices" && f.unreadable:
		fmt.Fprint(w, `{"items": [`)
	case last == "readyz":
	case last == "endpointslices" && f.unselected:
		respond(map[string]any{"items": items})
	case last == "endpointslices":
		for name, p := range f.pods {
			items = append(items, map[string]any{
				"targetRef": map[string]any{"name": name}, "conditions": map[string]any{"serving": p.ready || f.stalled},
			})
		}
		labels := map[string]any{"endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io"}
		respond(map[string]any{"items": []any{map[string]any{"metadata": map[string]any{"labels": labels}, "endpoints": items}}})
	case parent == "pods" && f.pods[last] == nil:
		http.NotFound(w, r)
	case parent == "pods":
		respond(f.pod(last))
	case last == "status":
		f.pods[parent].ready, f.pods[parent].reason = false, withdrawnReason
		f.log = append(f.log, "withdraw "+parent)
		if after := f.afterWithdrawal; after != nil {
			f.afterWithdrawal = nil
			after()
		}
	case last == "eviction":
		if f.protected {
			refuseEviction(w)
		} else if !isDryRun(f.t, r) {
			delete(f.pods, parent)
			f.log = append(f.log, "evict "+parent)
		}
	default:
		f.other.ServeHTTP(w, r)
	}
}

// worker returns a worker's client of this API server.
func (f *fakeService) worker() *Cluster {
	f.other = &fakeNode{t: f.t}
	c := newTestCluster(f.t, k3s.Agent, f)
	c.propagationDelay = time.Microsecond
	require.NoError(f.t, os.MkdirAll(filepath.Dir(c.Root+upstream.KubeProxyKubeconfig), 0o755))
	require.NoError(f.t, os.Symlink(c.Root+upstream.KubeletKubeconfig, c.Root+upstream.KubeProxyKubeconfig))
	return c
}

// drainer returns a function that performs one step of a worker's drain, and returns its writes.
func (f *fakeService) drainer(state *DrainState) func() []string {
	state.CanEvict = true
	c := f.worker()
	return func() []string {
		f.log = nil
		_, err := c.Drain(f.t.Context(), k3s.Agent, "kiosk-7", state)
		require.NoError(f.t, err)
		return f.log
	}
}

func TestDrain_EvictsLastReplicaOnlyWhenAnotherServes(t *testing.T) {
	f := &fakeService{t: t, pods: map[string]*fakeReplica{
		"a": {node: "kiosk-7", ready: true}, "b": {node: "kiosk-7", ready: true},
	}}
	step := f.drainer(&DrainState{Start: time.Now().Add(-soleReplicaDelay), Patience: time.Hour})
	require.Equal(t, []string{"withdraw a", "evict a"}, step())
	require.Empty(t, step(), "the replacement has no address yet")
	f.pods["c"] = &fakeReplica{node: "kiosk-8"}
	require.Empty(t, step(), "the replacement is not ready yet")
	f.pods["c"].ready = true
	require.Equal(t, []string{"withdraw b", "evict b"}, step())
}

// The replacement is ready long before the coordinator has seen it pass its declared request.
func TestDrain_KeepsLastReplicaUntilItIsReleased(t *testing.T) {
	for name, hasService := range map[string]bool{"with a Service": true, "without": false} {
		t.Run(name, func(t *testing.T) {
			f := &fakeService{t: t, unselected: !hasService, pods: map[string]*fakeReplica{
				"a": {node: "kiosk-7", ready: true}, "b": {node: "kiosk-7", ready: true},
			}}
			state := &DrainState{Start: time.Now(), Patience: time.Minute, KeepsLastReplicas: true}
			step := f.drainer(state)
			require.Contains(t, step(), "evict a")
			f.pods["c"] = &fakeReplica{node: "kiosk-8", ready: true}
			state.Start = state.Start.Add(-time.Hour)
			require.Empty(t, step(), "it has no timeout")

			state.ReleaseLastReplicas(time.Now())
			writes := step()
			require.Contains(t, writes, "evict b")
			require.Equal(t, hasService, slices.Contains(writes, "withdraw b"), "it leaves its Service first")
		})
	}
}

func TestDrain_KeepsNeitherSoleNorStatefulReplica(t *testing.T) {
	claim := []any{map[string]any{"name": "data", "persistentVolumeClaim": map[string]any{}}}
	for name, pods := range map[string]map[string]*fakeReplica{
		"sole":     {"a": {node: "kiosk-7", ready: true}},
		"stateful": {"a": {node: "kiosk-7", ready: true, volumes: claim}, "b": {node: "kiosk-7", ready: true, volumes: claim}},
	} {
		f := &fakeService{t: t, unselected: true, pods: pods}
		f.drainer(&DrainState{Start: time.Now(), Patience: time.Hour, KeepsLastReplicas: true})()
		require.Empty(t, f.pods, name)
	}
}

func TestDrain_KeepsReplicasWhileTheirServicesAreUnreadable(t *testing.T) {
	f := &fakeService{t: t, unreadable: true, pods: map[string]*fakeReplica{
		"a": {node: "kiosk-7", ready: true}, "b": {node: "kiosk-7", ready: true},
	}}
	state := &DrainState{Start: time.Now().Add(-time.Hour), Patience: time.Minute, CanEvict: true, MustSucceed: true}
	_, err := f.worker().Drain(t.Context(), k3s.Agent, "kiosk-7", state)
	require.Error(t, err)
	require.NotErrorIs(t, err, kubeapi.ErrNotReady)
	require.Empty(t, f.log)

	state.MustSucceed = false
	require.Equal(t, []string{"evict a", "evict b"}, f.drainer(state)(), "a rollback goes ahead")

	state.MustSucceed = true
	f.unreadable = false
	f.pods["c"] = &fakeReplica{node: "kiosk-7", ready: true}
	require.Equal(t, []string{"evict c"}, f.drainer(state)(), "the patience has ended")
}

func TestDrain_ProtectsServiceWithinLimits(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*fakeService, *DrainState)
		want   []string
	}{
		"a disruption budget": {func(f *fakeService, _ *DrainState) { f.protected = true }, nil},
		"endpoints that do not change": {
			func(f *fakeService, _ *DrainState) { f.stalled = true }, []string{"withdraw a"},
		},
		"the kubelet's status sync": {func(f *fakeService, _ *DrainState) {
			f.afterWithdrawal = func() { f.pods["a"].ready = true }
		}, []string{"withdraw a", "withdraw a", "evict a"}},
		"a drain of the other node": {func(f *fakeService, _ *DrainState) {
			f.afterWithdrawal = func() { f.pods["b"].ready = false }
		}, []string{"withdraw a"}},
		"a pod that does not serve": {func(f *fakeService, _ *DrainState) { f.pods["a"].ready = false }, []string{"evict a"}},
		"a replacement that never starts": {func(f *fakeService, s *DrainState) {
			f.pods["b"].ready, s.Start = false, s.Start.Add(-s.Patience)
		}, []string{"evict a"}},
		"a single replica, at first": {func(f *fakeService, s *DrainState) {
			delete(f.pods, "b")
			s.Start = s.Start.Add(time.Hour)
		}, nil},
		"a single replica, later": {func(f *fakeService, s *DrainState) {
			delete(f.pods, "b")
			s.Start = s.Start.Add(-soleReplicaDelay)
		}, []string{"evict a"}},
	} {
		t.Run(name, func(t *testing.T) {
			f := &fakeService{t: t, pods: map[string]*fakeReplica{
				"a": {node: "kiosk-7", ready: true}, "b": {node: "kiosk-8", ready: true},
			}}
			state := &DrainState{Start: time.Now(), Patience: time.Hour}
			c.change(f, state)
			require.Equal(t, c.want, f.drainer(state)())
		})
	}
}
