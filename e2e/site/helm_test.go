package site

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/muster-edge/muster/bundle/bundletest"
	"github.com/muster-edge/muster/bundle/helm"
	"github.com/muster-edge/muster/bundle/manifest"
	"github.com/muster-edge/muster/k3s/kubeapi"
)

// versionedChart has an object that every version changes, one that only this version has, hooks and a CRD with a
// resource. Version 9 adds a claim.
var versionedChart = map[string]string{
	"crds/till.yaml": `apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: tills.shop.example}
spec:
  group: shop.example
  scope: Namespaced
  names: {kind: Till, plural: tills}
  versions:
    - name: v1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object}}
`,
	"templates/all.yaml": `{{- $labels := printf "{version: v%v}" (required "set a version" .Values.version) }}
{apiVersion: v1, kind: ConfigMap, metadata: {name: shared, labels: {{ $labels }}}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: only-{{ .Values.version }}, labels: {{ $labels }}}}
---
{apiVersion: shop.example/v1, kind: Till, metadata: {name: till}}
---
{apiVersion: v1, kind: Secret, metadata: {name: hook, annotations: {helm.sh/hook: pre-install}}}
---
{apiVersion: v1, kind: Secret, metadata: {name: migration, annotations: {helm.sh/hook: post-upgrade}}}
{{- if eq (toString .Values.version) "9" }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
{{- end }}
`,
}

// helmRig runs Muster's Helm driver, with the real Helm, against a node's API server.
type helmRig struct {
	t               *testing.T
	binary, archive string
	upstream        http.Handler
	api             *kubeapi.Client
	direct          *manifest.Client
	claims          map[string]string // the UID of each namespace's claim, once it exists
}

func newHelmRig(t *testing.T) *helmRig {
	single := newConfig(t)
	single.MinimumNodes = 1
	s := startSite(t, 1, single)
	s.waitReady(readyTimeout)
	server, err := url.Parse(localAPIServer)
	require.NoError(t, err)
	proxy := httputil.NewSingleHostReverseProxy(server)
	proxy.ErrorHandler = func(w http.ResponseWriter, _ *http.Request, _ error) { w.WriteHeader(http.StatusBadGateway) }
	proxy.Transport = s.apiClient("n1").Transport

	r := &helmRig{t: t, binary: helmBinary(t), upstream: proxy, claims: map[string]string{}}
	r.archive = filepath.Join(t.TempDir(), "chart")
	require.NoError(t, os.WriteFile(r.archive, bundletest.Chart{Name: "till", Files: versionedChart}.Archive(t), 0o600))
	r.direct = r.client(0, nil)
	r.api, err = kubeapi.Open(r.direct.Kubeconfig, time.Minute)
	require.NoError(t, err)
	return r
}

func (r *helmRig) Find(context.Context) (string, error) { return r.binary, nil }

// client returns a driver whose nth write request waits for stop, and is dropped if that returns true.
func (r *helmRig) client(n int32, stop func() (drop bool)) *manifest.Client {
	var writes atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if req.Method != http.MethodGet && writes.Add(1) == n && stop() {
			panic(http.ErrAbortHandler)
		}
		r.upstream.ServeHTTP(w, req)
	}))
	r.t.Cleanup(server.Close)
	dir := r.t.TempDir()
	client := &helm.Client{Binary: r, Kubeconfig: filepath.Join(dir, "kubeconfig"), Dir: filepath.Join(dir, "home")}
	require.NoError(r.t, os.WriteFile(client.Kubeconfig, fmt.Appendf(nil, "current-context: c\n"+
		"contexts: [{name: c, context: {cluster: c}}]\nclusters: [{name: c, cluster: {server: %q}}]\n", server.URL), 0o600))
	return &manifest.Client{Client: client, Log: slog.New(slog.NewTextHandler(r.t.Output(), nil))}
}

func (r *helmRig) chart(namespace string, version int) helm.Chart {
	return helm.Chart{
		ID: helm.ID{Namespace: namespace, Name: "till"}, Archive: func() (string, error) { return r.archive, nil },
		Values: fmt.Sprint("version: ", version),
	}
}

func (r *helmRig) apply(ctx context.Context, c *manifest.Client, namespace string, version int) error {
	isRollback := version == 8
	opts := helm.Options{Cause: "test", Timeout: time.Minute, Restore: isRollback, KeepCRDs: isRollback}
	return c.Apply(ctx, r.chart(namespace, version), opts)
}

func (r *helmRig) list(namespace, resource string) []metav1.PartialObjectMetadata {
	body, err := r.api.Get(r.t.Context(), "/api/v1/namespaces/"+namespace+"/"+resource)
	require.NoError(r.t, err)
	var list metav1.PartialObjectMetadataList
	require.NoError(r.t, json.Unmarshal(body, &list))
	return list.Items
}

// installed returns the version that the release matches, or 0. It requires that the objects are exactly that version's,
// and that the claim has never been deleted.
func (r *helmRig) installed(namespace string) int {
	r.t.Helper()
	claims := r.list(namespace, "persistentvolumeclaims")
	if uid := r.claims[namespace]; uid != "" {
		require.Len(r.t, claims, 1)
		require.EqualValues(r.t, uid, claims[0].UID)
		require.Nil(r.t, claims[0].DeletionTimestamp)
	} else if len(claims) > 0 {
		r.claims[namespace] = string(claims[0].UID)
	}
	releases, err := r.direct.Releases(r.t.Context())
	require.NoError(r.t, err)
	for version := 8; version <= 10; version++ {
		if chart := r.chart(namespace, version); releases[chart.ID].Matches(chart) {
			var found []string
			for _, o := range r.list(namespace, "configmaps?labelSelector=version") {
				found = append(found, o.Name+"="+o.Labels["version"])
			}
			require.Equal(r.t, fmt.Sprintf("only-%d=v%[1]d shared=v%[1]d", version), strings.Join(found, " "))
			return version
		}
	}
	return 0
}

// converge does what the next coordinator does.
func (r *helmRig) converge(namespace string, version int) {
	r.t.Helper()
	releases, err := r.direct.Releases(r.t.Context())
	require.NoError(r.t, err)
	if chart := r.chart(namespace, version); !releases[chart.ID].Matches(chart) {
		require.NoError(r.t, r.apply(r.t.Context(), r.direct, namespace, version))
	}
	require.Equal(r.t, version, r.installed(namespace))
	require.True(r.t, slices.ContainsFunc(r.list(namespace, "secrets"), func(o metav1.PartialObjectMetadata) bool {
		return o.Name == "hook"
	}), "the first installation runs its hooks")
}

// maxWrites is a little more than the write requests of an upgrade.
const maxWrites = 16

// Each kill comes before a random write of an installation, an upgrade or a rollback.
func TestLongHelm_RecoversFrom100Kills(t *testing.T) {
	t.Parallel()
	r := newHelmRig(t)
	random := rand.New(rand.NewPCG(68, 0))
	for kills := 0; kills < 100; {
		namespace := fmt.Sprint("kills-", kills/10)
		version, n := 8+random.IntN(3), 1+random.Int32N(maxWrites)
		ctx, kill := context.WithCancel(t.Context())
		exited := make(chan struct{})
		err := r.apply(ctx, r.client(n, func() bool { kill(); <-exited; return true }), namespace, version)
		close(exited)
		t.Logf("%s: version %d, write %d: %v", namespace, version, n, err)
		if ctx.Err() == nil {
			require.NoError(t, err)
			require.Equal(t, version, r.installed(namespace))
		} else if kills++; kills%5 == 0 {
			r.converge(namespace, 8+random.IntN(3))
		}
		r.installed(namespace)
		kill()
	}
}

// Helm freezes before each of its writes, and resumes after the next coordinator has rolled back.
func TestLongHelm_UndoesAFrozenRunThatResumes(t *testing.T) {
	t.Parallel()
	r := newHelmRig(t)
	r.converge("frozen", 8)
	for n := int32(1); n <= maxWrites; n++ {
		frozen, thaw, done := make(chan struct{}), make(chan struct{}), make(chan error, 1)
		stale := r.client(n, func() bool { close(frozen); <-thaw; return false })
		go func() { done <- r.apply(t.Context(), stale, "frozen", 9) }()
		select {
		case err := <-done:
			require.NoError(t, err)
		case <-frozen:
			if n%2 == 0 {
				r.converge("frozen", 9)
			}
			r.converge("frozen", 8)
			close(thaw)
			t.Logf("write %d: %v", n, <-done)
		}
		r.converge("frozen", 8)
	}

	t.Log("errors name the chart, and not its values")
	broken := r.chart("frozen", 8)
	broken.Values = ""
	var refused *helm.ChartError
	require.ErrorAs(t, r.direct.Check(t.Context(), []helm.Chart{broken}), &refused)
	require.Contains(t, refused.Message, "set a version")
	broken.Values = "version: S3cret_"
	require.ErrorAs(t, r.direct.Apply(t.Context(), broken, helm.Options{Timeout: time.Minute}), &refused)
	t.Log(refused)
	require.Contains(t, refused.Message, "only-[redacted]")
	require.NotContains(t, refused.Message, "S3cret")
	r.converge("frozen", 8)
}

// Plain manifests often include their Namespace, in which an earlier chart may be installed already.
func TestLongHelm_SharesANamespaceAndNeverDeletesIt(t *testing.T) {
	t.Parallel()
	r := newHelmRig(t)
	archive := filepath.Join(t.TempDir(), "chart")
	files := map[string]string{"templates/namespace.yaml": `{{- if .Values.namespace }}
{apiVersion: v1, kind: Namespace, metadata: {name: {{ .Release.Namespace }}, labels: {tier: edge}}}
{{- end }}`}
	require.NoError(t, os.WriteFile(archive, bundletest.Chart{Name: "extra", Files: files}.Archive(t), 0o600))
	r.converge("existing", 9)
	for _, name := range []string{"existing", "new"} {
		chart := helm.Chart{
			ID: helm.ID{Namespace: name, Name: "extra"}, Archive: func() (string, error) { return archive, nil },
		}
		for _, chart.Values = range []string{"namespace: true", "namespace: false", "namespace: true"} {
			require.NoError(t, r.direct.Apply(t.Context(), chart, helm.Options{Cause: "test", Timeout: time.Minute}))
			body, err := r.api.Get(t.Context(), "/api/v1/namespaces/"+name)
			require.NoError(t, err)
			var namespace metav1.PartialObjectMetadata
			require.NoError(t, json.Unmarshal(body, &namespace))
			require.Equal(t, "edge", namespace.Labels["tier"])
			require.Nil(t, namespace.DeletionTimestamp)
		}
	}
	require.NoError(t, r.apply(t.Context(), r.direct, "existing", 10))
	require.Equal(t, 10, r.installed("existing"))
}
