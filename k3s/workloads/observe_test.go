package workloads

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// listServer is an API server that has only collections, by their path. It serves them in pages.
type listServer map[string][]string

func (s listServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	items, isKnown := s[r.URL.Path]
	if isObject := strings.Count(r.URL.Path, "/") > 6; !isKnown && isObject {
		http.NotFound(w, r)
		return
	}
	first, _ := strconv.Atoi(r.URL.Query().Get("continue"))
	last, next := min(first+100, len(items)), ""
	if last < len(items) {
		next = strconv.Itoa(last)
	}
	fmt.Fprintf(w, `{"resources": [], "metadata": {"continue": %q}, "items": [`, next)
	for i, item := range items[first:last] {
		if i > 0 {
			fmt.Fprint(w, ",")
		}
		fmt.Fprint(w, item)
	}
	fmt.Fprint(w, "]}")
}

func (s listServer) client(t testing.TB) *Client {
	server := httptest.NewServer(s)
	t.Cleanup(server.Close)
	c := &Client{Kubeconfig: filepath.Join(t.TempDir(), "kubeconfig")}
	require.NoError(t, os.WriteFile(c.Kubeconfig, fmt.Appendf(nil, `{"apiVersion": "v1", "kind": "Config", "current-context": "a",
		"clusters": [{"name": "a", "cluster": {"server": %q}}], "contexts": [{"name": "a", "context": {"cluster": "a"}}]}`, server.URL), 0o600))
	return c
}

const deploymentsPath = "/apis/apps/v1/deployments"

// podOf returns a pod. spec holds further fields.
func podOf(namespace, kind, owner, spec string) string {
	return fmt.Sprintf(`{"metadata": {"namespace": %q, "name": "pod", "labels": {"pod-template-hash": "7f"},
		"ownerReferences": [{"kind": %q, "name": %q, "controller": %t}]}, "spec": {%s}}`, namespace, kind, owner, kind != "", spec)
}

func observeByName(t *testing.T, s listServer) map[string]Workload {
	all, err := s.client(t).ObserveWorkloads(t.Context())
	require.NoError(t, err)
	found := map[string]Workload{}
	for _, w := range all {
		if !w.IsAddon {
			found[w.String()] = w
		}
	}
	return found
}

func TestObserveWorkloads_GroupsPodsByTheirOwner(t *testing.T) {
	const version16 = `"containers": [{"image": "postgres:16"}]`
	server := listServer{
		"/api/v1/namespaces": {`{"metadata": {"name": "team", "annotations": {"muster/rollout-check": "false"}}}`},
		deploymentsPath: {
			`{"metadata": {"namespace": "shop", "name": "web"}, "spec": {"replicas": 3}}`,
			`{"metadata": {"namespace": "team", "name": "web"}}`,
		},
		"/api/v1/pods": {
			podOf("shop", "ReplicaSet", "web-7f", ""), podOf("shop", "ReplicaSet", "bare", ""),
			podOf("shop", "Cluster", "db", version16), podOf("shop", "Cluster", "db", version16),
			podOf("shop", "Job", "export", `"restartPolicy": "OnFailure"`), podOf("shop", "", "", ""),
		},
	}
	found := observeByName(t, server)
	summary := map[string]string{}
	for name, w := range found {
		summary[name] = fmt.Sprintf("%d of %d, exempt: %t", len(w.Pods), w.Wanted, w.IsExempt)
	}
	require.Equal(t, map[string]string{
		"Deployment shop/web":  "1 of 3, exempt: false",
		"Deployment team/web":  "0 of 0, exempt: true",
		"ReplicaSet shop/bare": "1 of 1, exempt: false",
		"Cluster shop/db":      "2 of 2, exempt: false",
	}, summary)

	const db = "Cluster shop/db"
	server["/api/v1/pods"] = []string{podOf("shop", "Cluster", "db", version16)}
	require.Equal(t, found[db].Version, observeByName(t, server)[db].Version, "a pod is gone")
	server["/api/v1/pods"] = []string{podOf("shop", "Cluster", "db", `"containers": [{"image": "postgres:17"}]`)}
	require.NotEqual(t, found[db].Version, observeByName(t, server)[db].Version, "its owner has upgraded it")
}

func TestObserveWorkloads_FindsAnOwnerWithoutPodsByItsClaims(t *testing.T) {
	const db, claims = "Cluster shop/db", "/api/v1/persistentvolumeclaims"
	claimOf := func(kind, owner string) string { return podOf("shop", kind, owner, "") } // only its metadata is read
	server := listServer{
		"/apis/apps/v1/statefulsets": {`{"metadata": {"namespace": "shop", "name": "queue"}}`},
		"/api/v1/pods":               {podOf("shop", "Cluster", "db", "")},
		claims:                       {claimOf("Cluster", "db"), claimOf("Cluster", "db"), claimOf("StatefulSet", "queue"), claimOf("", "")},
	}
	before := observeByName(t, server)
	require.Len(t, before, 2)
	require.False(t, before[db].HasOnlyClaims())
	require.Zero(t, before["StatefulSet shop/queue"].ClaimsVersion, "it says how many pods it wants")

	server["/api/v1/pods"] = nil
	after := observeByName(t, server)[db]
	require.True(t, after.HasOnlyClaims())
	require.Equal(t, before[db].ClaimsVersion, after.Version)

	server[claims] = nil
	require.NotContains(t, observeByName(t, server), db, "it was removed")
}

func TestListRequests_OmitsExemptNamespaces(t *testing.T) {
	service := func(namespace string) string {
		return fmt.Sprintf(`{"metadata": {"namespace": %q, "name": "web", "annotations": {"muster/probe": "invalid"}}}`, namespace)
	}
	requests, err := listServer{
		"/api/v1/namespaces": {`{"metadata": {"name": "team", "annotations": {"muster/rollout-check": "false"}}}`},
		"/api/v1/services":   {service("shop"), service("team")},
	}.client(t).ListRequests(t.Context())
	require.NoError(t, err)
	require.Len(t, requests, 1)
	require.Equal(t, "Service shop/web", requests[0].Name)
}

// padded returns an object that has grown to 20 kB, by many small fields as a real one does.
func padded(b *testing.B, text string) string {
	var object map[string]map[string]any
	require.NoError(b, json.Unmarshal([]byte(text), &object))
	var env []any
	fields, annotations := map[string]any{}, map[string]any{}
	for i := range 170 {
		name := fmt.Sprintf("SETTING_%03d", i)
		env = append(env, map[string]any{"name": name, "value": strings.Repeat("v", 20)})
		fields[`k:{"name":"`+name+`"}`] = map[string]any{"f:name": struct{}{}}
		annotations[name] = "value"
	}
	object["metadata"]["annotations"] = annotations
	object["metadata"]["managedFields"] = []any{map[string]any{"fieldsV1": fields}}
	object["spec"]["containers"] = []any{map[string]any{"image": "web:1", "env": env}}
	grown, err := json.Marshal(object)
	require.NoError(b, err)
	require.GreaterOrEqual(b, len(grown), 20_000)
	return string(grown)
}

// BenchmarkObserveWorkloads observes 300 workloads with 2,000 pods, of 20 kB each. Its time includes the API server's, which
// only copies. peak-MB is how far the heap has grown beyond that server's objects.
func BenchmarkObserveWorkloads(b *testing.B) {
	server := listServer{}
	pod := padded(b, podOf("shop", "ReplicaSet", "web-NUMBER-7f", ""))
	deployment := padded(b, `{"metadata": {"namespace": "shop", "name": "web-NUMBER"}, "spec": {"replicas": 7}}`)
	for i := range 300 {
		numbered := strings.NewReplacer("NUMBER", strconv.Itoa(i))
		server[deploymentsPath] = append(server[deploymentsPath], numbered.Replace(deployment))
		server["/api/v1/pods"] = append(server["/api/v1/pods"], numbered.Replace(pod))
	}
	for pods := server["/api/v1/pods"]; len(server["/api/v1/pods"]) < 2000; {
		server["/api/v1/pods"] = append(server["/api/v1/pods"], pods[len(server["/api/v1/pods"])%len(pods)])
	}
	c := server.client(b)
	heap := func() uint64 {
		var stats runtime.MemStats
		runtime.ReadMemStats(&stats)
		return stats.HeapInuse
	}
	runtime.GC()
	base := heap()
	peak := base
	done := make(chan struct{})
	var sampler sync.WaitGroup
	sampler.Go(func() {
		for tick := time.Tick(10 * time.Millisecond); ; {
			select {
			case <-done:
				return
			case <-tick:
				peak = max(peak, heap())
			}
		}
	})
	for b.Loop() {
		_, err := c.ObserveWorkloads(b.Context())
		require.NoError(b, err)
	}
	close(done)
	sampler.Wait()
	b.ReportMetric(float64(peak-base)/1e6, "peak-MB")
}
