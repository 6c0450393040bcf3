package k3s

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/k3s/kubeapi/kubeapitest"
	"github.com/muster-edge/muster/k3s/upstream"
)

// fakeAPI is a TLS API server with one node.
type fakeAPI struct {
	t      *testing.T
	server *httptest.Server
	// readyz, node, changes and lease are the replaceable handlers.
	readyz, node, changes, lease atomic.Pointer[http.HandlerFunc]
}

func newFakeAPI(t *testing.T) *fakeAPI {
	a := &fakeAPI{t: t}
	a.setResponses(&a.readyz, serve("ok"))
	a.setResponses(&a.node, serve(nodeWith("Ready", "True", "kubelet is posting ready status")))
	mux := http.NewServeMux()
	mux.HandleFunc("/readyz", func(w http.ResponseWriter, r *http.Request) { (*a.readyz.Load())(w, r) })
	mux.HandleFunc("/api/v1/nodes/muster-2", func(w http.ResponseWriter, r *http.Request) { (*a.node.Load())(w, r) })
	a.setResponses(&a.changes, serve(""))
	mux.HandleFunc("/api/v1/nodes", func(w http.ResponseWriter, r *http.Request) { (*a.changes.Load())(w, r) })
	a.setResponses(&a.lease, func(w http.ResponseWriter, r *http.Request) { leaseRenewedAt(time.Now())(w, r) })
	mux.HandleFunc("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/muster-2",
		func(w http.ResponseWriter, r *http.Request) { (*a.lease.Load())(w, r) })
	a.server = httptest.NewTLSServer(mux)
	t.Cleanup(a.server.Close)
	return a
}

func (a *fakeAPI) setResponses(question *atomic.Pointer[http.HandlerFunc], h http.HandlerFunc) {
	question.Store(&h)
}

func leaseRenewedAt(at time.Time) http.HandlerFunc {
	return serve(fmt.Sprintf(`{"spec": {"renewTime": %q}}`, at.UTC().Format(metav1.RFC3339Micro)))
}

func nodeWith(condition, status, message string) string {
	return fmt.Sprintf(`{"kind":"Node","status":{"conditions":[{"type":"MemoryPressure","status":"False"},{"type":%q,"status":%q,"message":%q}]}}`,
		condition, status, message)
}

// install writes a kubeconfig for the server.
func (a *fakeAPI) install(m *machine, path string) {
	a.t.Helper()
	m.write(path, string(kubeapitest.Kubeconfig(a.t, a.server, testServerToken)))
}

func respondWith(code int) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "no\nmore lines", code) }
}

func TestObserver_ReportsNodeState(t *testing.T) {
	ready := serve(nodeWith("Ready", "True", ""))
	for name, c := range map[string]struct {
		role         Role
		readyz, node http.HandlerFunc
		want         State
	}{
		"ready server": {Server, serve("ok"), ready, State{Serving: true, NodeReady: true}},
		"ready agent":  {Agent, respondWith(500), ready, State{NodeReady: true}},
		"server starting": {
			Server, respondWith(503), ready,
			State{Unready: condition.APIServerNotReady.New("error", "GET /readyz: 503 Service Unavailable")},
		},
		"not ready": {
			Agent, nil, serve(nodeWith("Ready", "False", "no CNI\nplugin")),
			State{Unready: condition.TypeKubernetesNotReady.Pending("Node {name} is not Ready: {reason}.", "name", "muster-2", "reason", "no CNI")},
		},
		"disk pressure": {
			Agent, nil, serve(`{"status":{"conditions":[
				{"type":"DiskPressure","status":"True","message":"kubelet has disk pressure"},{"type":"Ready","status":"True"}]}}`),
			State{
				NodeReady: true, HasDiskPressure: true,
				Degraded: condition.KubeNodePressure.New("name", "muster-2", "reason", "kubelet has disk pressure"),
			},
		},
		"clock": {
			Agent, nil, func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Date", time.Now().Add(time.Hour).UTC().Format(http.TimeFormat))
				ready(w, r)
			},
			State{
				NodeReady: true,
				Degraded:  condition.ClockSkew.New("offset", -time.Hour),
			},
		},
		"unknown": {
			Agent, nil, serve(nodeWith("Ready", "Unknown", "stopped posting")),
			State{Unready: condition.TypeKubernetesNotReady.Pending("Node {name} is not Ready: {reason}.", "name", "muster-2", "reason", "stopped posting")},
		},
		"has not reported": {
			Agent, nil, serve(nodeWith("DiskPressure", "False", "")),
			State{Unready: condition.KubeNodeNotReported.New("name", "muster-2")},
		},
		"not registered": {
			Server, serve("ok"), respondWith(404),
			State{Serving: true, NodeMissing: true, Unready: condition.KubeNodeNotRegistered.New("name", "muster-2")},
		},
		"agent not allowed": {
			Agent, nil, respondWith(401),
			State{Unready: condition.APIServerUnreachable.New("error", "GET /api/v1/nodes/muster-2: 401 Unauthorized")},
		},
		"server forbidden": {
			Server, serve("ok"), respondWith(403),
			State{Serving: true, Unready: condition.K3sStatusUnknown.New("error", "GET /api/v1/nodes/muster-2: 403 Forbidden")},
		},
		"nonsense": {
			Agent, nil, serve("[1"),
			State{Unready: condition.APIServerUnreachable.New("error", "read /api/v1/nodes/muster-2: unexpected end of JSON input")},
		},
	} {
		t.Run(name, func(t *testing.T) {
			m, api := newMachine(t), newFakeAPI(t)
			api.install(m, upstream.AdminKubeconfig)
			api.install(m, upstream.KubeletKubeconfig)
			if c.readyz != nil {
				api.setResponses(&api.readyz, c.readyz)
			}
			api.setResponses(&api.node, c.node)
			api.setResponses(&api.lease, c.node) // the last response provides the server's time
			o := &observer{root: m.root, timeout: observeTimeout}
			defer o.close()
			require.Equal(t, c.want, o.observe(t.Context(), c.role, "muster-2"))
		})
	}
}

// After a restart, the Node keeps its Ready condition even if the new kubelet is about to reject a setting.
func TestObserver_WaitsForKubeletOfCurrentProcess(t *testing.T) {
	m, api := newMachine(t), newFakeAPI(t)
	api.install(m, upstream.AdminKubeconfig)
	o := &observer{root: m.root, timeout: observeTimeout}
	defer o.close()
	renewAt := func(at time.Time) { api.setResponses(&api.lease, leaseRenewedAt(at)) }
	restart := func() {
		k3s := exec.CommandContext(t.Context(), "sleep", "infinity")
		require.NoError(t, k3s.Start())
		t.Cleanup(func() { _ = k3s.Wait() }) // killed by the context
		o.pid = k3s.Process.Pid
	}
	unready := func() condition.Condition { return o.observe(t.Context(), Server, "muster-2").Unready }

	restart()
	for _, code := range []int{http.StatusNotFound, http.StatusTooManyRequests} {
		api.setResponses(&api.lease, respondWith(code))
		require.Equal(t, condition.KubeNodeNotReported.New("name", "muster-2"), unready(), code)
	}
	for range 2 {
		renewAt(time.Now().Add(-time.Second))
		restart()
		require.Equal(t, condition.KubeNodeNotReported.New("name", "muster-2"), unready())
		renewAt(time.Now().Add(time.Second))
		require.Zero(t, unready())
	}
	renewAt(time.Now().Add(-time.Hour))
	require.Zero(t, unready(), "the clock has jumped forward")
}

func TestObserver_ReportsUnreadyWhileLeaseIsStale(t *testing.T) {
	m, api := newMachine(t), newFakeAPI(t)
	api.install(m, upstream.KubeletKubeconfig)
	o := &observer{root: m.root, timeout: observeTimeout}
	defer o.close()
	write := serve("{}")
	renew := func(lease string) {
		api.setResponses(&api.lease, func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodPatch {
				write(w, r)
				return
			}
			fmt.Fprintf(w, `{"spec": {%s}}`, lease)
		})
	}
	observe := func(later time.Duration) State {
		o.lease.observedAt, o.lease.lastProbe = o.lease.observedAt.Add(-later), o.lease.lastProbe.Add(-later)
		return o.observe(t.Context(), Agent, "muster-2")
	}
	renew(`"renewTime": "2026-01-01T12:00:00.000000Z"`)
	require.True(t, observe(0).NodeReady)
	require.True(t, observe(leaseDuration/2).NodeReady, "an election may keep it from one renewal")
	s := observe(leaseDuration / 2)
	require.False(t, s.NodeReady)
	require.Equal(t, condition.KubeletUnresponsive.New("unit", "k3s-agent"), s.Unready)

	reject := func(message string) {
		write = func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(http.StatusInternalServerError)
			fmt.Fprintf(w, `{"message": %q}`, message)
		}
	}
	const full = "etcdserver: mvcc: database space exceeded"
	reject(full)
	require.Equal(t, condition.KubeletUnresponsive, observe(0).Unready.Code, "it does not write at each look")
	require.Equal(t, condition.KubernetesWriteFailed.New("error", full), observe(writeProbeInterval).Unready)
	const webhook = `failed calling webhook "all.example.com": no endpoints`
	reject(webhook)
	require.Equal(t, condition.AdmissionWebhookFailed.New("error", webhook), observe(writeProbeInterval).Unready)

	renew(`"renewTime": "2026-01-01T12:00:50.000000Z"`)
	require.True(t, observe(0).NodeReady)
	renew(`"renewTime": "2026-01-01T12:00:50.000000Z", "leaseDurationSeconds": 300`)
	require.True(t, observe(4*time.Minute).NodeReady, "this kubelet renews it every 75 seconds")
	require.False(t, observe(time.Minute).NodeReady)

	api.setResponses(&api.lease, respondWith(500))
	require.Equal(t, condition.APIServerUnreachable, observe(0).Unready.Code, "one without its datastore knows nothing")
	renew(`"renewTime": "2026-01-01T12:00:50.000000Z"`)
	require.True(t, observe(time.Hour).NodeReady, "nobody could renew it meanwhile")

	for code, want := range map[int]condition.Code{
		http.StatusNotFound:        condition.KubeletUnresponsive,
		http.StatusTooManyRequests: condition.KubernetesWriteFailed,
	} {
		api.setResponses(&api.lease, leaseRenewedAt(time.Now()))
		require.True(t, observe(0).NodeReady)
		seenAt := o.lease.seenAt
		api.setResponses(&api.lease, respondWith(code))
		require.True(t, observe(leaseDuration/2).NodeReady, code)
		require.Equal(t, want, observe(leaseDuration/2).Unready.Code, code)
		require.Equal(t, seenAt, o.lease.seenAt, code)
	}
}

func TestObserver_RereadsNodeOnlyAfterChange(t *testing.T) {
	m, api := newMachine(t), newFakeAPI(t)
	api.install(m, upstream.KubeletKubeconfig)
	o := &observer{root: m.root, timeout: observeTimeout}
	defer o.close()
	read, requests := 0, ""
	is := func(version, ready string) {
		api.setResponses(&api.node, func(w http.ResponseWriter, _ *http.Request) {
			read++
			fmt.Fprintf(w, `{"metadata": {"resourceVersion": %q}, "status": {"conditions": [{"type": "Ready", "status": %q}]}}`,
				version, ready)
		})
	}
	changes := func(code int, text string) {
		api.setResponses(&api.changes, func(w http.ResponseWriter, r *http.Request) {
			requests = r.URL.Query().Get("resourceVersion")
			w.WriteHeader(code)
			fmt.Fprint(w, text)
		})
	}
	observe := func() bool { return o.observe(t.Context(), Agent, "muster-2").NodeReady }
	is("7", "True")
	changes(200, "")
	for range 3 {
		require.True(t, observe())
	}
	require.Equal(t, 1, read)
	require.Equal(t, "7", requests)
	changes(410, "too old")
	require.True(t, observe())
	require.Equal(t, 2, read)
	is("8", "False")
	changes(200, `{"type": "MODIFIED"}`)
	require.False(t, observe())
	changes(200, "")
	is("9", "True")
	require.True(t, observe(), "one that is not Ready is read at each look")
	require.Equal(t, 4, read)
}

func TestObserver_TimesOutOnHangingServer(t *testing.T) {
	m, api := newMachine(t), newFakeAPI(t)
	api.install(m, upstream.AdminKubeconfig)
	api.setResponses(&api.readyz, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	o := &observer{root: m.root, timeout: observeTimeout / 60}
	defer o.close()
	s := o.observe(t.Context(), Server, "muster-2")
	require.False(t, s.Serving)
	require.Equal(t, condition.APIServerNotReady, s.Unready.Code)
	require.NotContains(t, s.Unready.String(), "\n")
}

func TestObserver_WaitsForKubeconfig(t *testing.T) {
	m := newMachine(t)
	o := &observer{root: m.root, timeout: observeTimeout}
	defer o.close()
	require.Equal(t, State{Unready: condition.K3sStarting.New()}, o.observe(t.Context(), Server, "muster-2"))
	m.write(upstream.AdminKubeconfig, "{nonsense: "+testServerToken)
	s := o.observe(t.Context(), Server, "muster-2")
	require.Equal(t, condition.K3sStatusUnknown, s.Unready.Code)
	requireNoSecrets(t, s.Unready.String())
}

func TestObserver_ReloadsChangedKubeconfig(t *testing.T) {
	m, old, api := newMachine(t), newFakeAPI(t), newFakeAPI(t)
	old.setResponses(&old.readyz, respondWith(401))
	old.install(m, upstream.AdminKubeconfig)
	o := &observer{root: m.root, timeout: observeTimeout}
	defer o.close()
	require.False(t, o.observe(t.Context(), Server, "muster-2").Serving)
	info, err := os.Stat(m.path(upstream.AdminKubeconfig))
	require.NoError(t, err)
	api.install(m, upstream.AdminKubeconfig)
	later := info.ModTime().Add(1)
	require.NoError(t, os.Chtimes(m.path(upstream.AdminKubeconfig), later, later))
	m.write(upstream.ServerCA, "ca")
	s := o.observe(t.Context(), Server, "muster-2")
	require.Equal(t, State{Serving: true, NodeReady: true, CAHash: sha("ca")}, s)
}

func TestCheckReady_IgnoresStatusFromPreviousBoot(t *testing.T) {
	var n node
	require.NoError(t, json.Unmarshal(
		[]byte(`{"status":{"nodeInfo":{"bootID":"one"},"conditions":[{"type":"Ready","status":"True"}]}}`), &n))
	require.Zero(t, n.checkReady("n1", "one"))
	require.Equal(t, condition.KubeNodeNotReported, n.checkReady("n1", "two").Code)
}

func TestCheckTaints_ReportsWhyNodeIsUnschedulable(t *testing.T) {
	for text, want := range map[string]condition.Code{
		`{}`: "",
		`{"spec": {"taints": [{"key": "node-role.kubernetes.io/control-plane"}]}}`:                                                     "",
		`{"spec": {"taints": [{"key": "node.kubernetes.io/unschedulable"}]}}`:                                                          condition.KubeNodeCordoned,
		`{"metadata": {"annotations": {"muster/cordoned": "now"}}, "spec": {"taints": [{"key": "node.kubernetes.io/unschedulable"}]}}`: "",
		`{"spec": {"taints": [{"key": "node.cloudprovider.kubernetes.io/uninitialized"}]}}`:                                            condition.KubeNodeUninitialized,
		`{"spec": {"taints": [{"key": "node.kubernetes.io/network-unavailable"}]}}`:                                                    condition.KubeNodeTainted,
	} {
		var n node
		require.NoError(t, json.Unmarshal([]byte(text), &n))
		require.Equal(t, want, n.checkTaints("n1").Code, text)
	}
}

func TestIsImportingImages_DetectsOpenArchives(t *testing.T) {
	systemtest.Needs(t, "root")
	require.False(t, IsImportingImages())
	for _, dir := range []string{upstream.ImagesDir, imageArchiveDir} {
		require.NoError(t, os.MkdirAll(dir, 0o755))
		archive, err := os.CreateTemp(dir, "test-*.tar")
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, os.Remove(archive.Name())) })
		require.True(t, IsImportingImages())
		require.NoError(t, archive.Close())
		require.False(t, IsImportingImages())
	}
}

func TestObserver_ReportsOversizedResponse(t *testing.T) {
	m, api := newMachine(t), newFakeAPI(t)
	api.install(m, upstream.KubeletKubeconfig)
	api.setResponses(&api.node, serve(`{"a":"`+strings.Repeat("x", kubeapi.MaxObjectSize)+`"}`))
	o := &observer{root: m.root, timeout: observeTimeout}
	defer o.close()
	require.Contains(t, o.observe(t.Context(), Agent, "muster-2").Unready.Args["error"], "read /api/v1/nodes/muster-2")
}

func FuzzNode(f *testing.F) {
	f.Add([]byte(`{"spec":{"taints":[{"key":"node.kubernetes.io/a\nb"}]},"status":{"conditions":[{"type":"Ready","status":"False","message":"a\nb"}]}}`))
	f.Fuzz(func(t *testing.T, body []byte) {
		var n node
		if json.Unmarshal(body, &n) != nil {
			return
		}
		for _, c := range []condition.Condition{n.checkReady("n1", "boot"), n.checkPressure("n1"), n.checkTaints("n1")} {
			require.NotContains(t, c.String(), "\n")
		}
	})
}

func TestObserver_ReportsMissingCNIOnlyIfNothingElseIsWrong(t *testing.T) {
	const noCNI = "container runtime network not ready: NetworkReady=false reason:NetworkPluginNotReady " +
		"message:Network plugin returns error: cni plugin not initialized"
	boot, err := bootID()
	require.NoError(t, err)
	m, api := newMachine(t), newFakeAPI(t)
	api.install(m, upstream.KubeletKubeconfig)
	o := &observer{root: m.root, timeout: observeTimeout}
	defer o.close()
	lacksOnlyCNI := func(boot, message string) bool {
		api.setResponses(&api.node, serve(fmt.Sprintf(
			`{"status":{"nodeInfo":{"bootID":%q},"conditions":[{"type":"Ready","status":"False","message":%q}]}}`, boot, message)))
		state := o.observe(t.Context(), Agent, "muster-2")
		require.False(t, state.NodeReady)
		return state.LacksOnlyCNI()
	}
	require.True(t, lacksOnlyCNI(boot, noCNI))
	require.False(t, lacksOnlyCNI("earlier", noCNI))
	require.False(t, lacksOnlyCNI(boot, "["+noCNI+", CSINode is not yet initialized]"))
	m.write(upstream.FlannelNetConfig, "{}")
	require.False(t, lacksOnlyCNI(boot, noCNI), "flannel is starting")
}
