package helm

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/k3s/kubeapi/kubeapitest"
)

// upgradeWith returns an upgrade whose API server answers reads by the last element of their path, and gets the status
// of other requests from write.
func upgradeWith(t *testing.T, reads map[string]string, write func(request string) int) *upgrade {
	reads["v1"] = `{"resources": [{"name": "clusters", "kind": "Cluster", "namespaced": true},
		{"name": "statefulsets", "kind": "StatefulSet", "namespaced": true}]}`
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		name := path.Base(r.URL.Path)
		if body, _ := io.ReadAll(r.Body); r.Method != http.MethodGet {
			w.WriteHeader(write(fmt.Sprint(r.Method, " ", name, " ", string(body))))
		} else if reads[name] == "" {
			w.WriteHeader(http.StatusNotFound)
		}
		fmt.Fprint(w, reads[name])
	}))
	t.Cleanup(server.Close)
	client := &Client{Kubeconfig: filepath.Join(t.TempDir(), "kubeconfig")}
	require.NoError(t, os.WriteFile(client.Kubeconfig, kubeapitest.Kubeconfig(t, server, "secret"), 0o600))
	s, err := client.open()
	require.NoError(t, err)
	t.Cleanup(func() { s.api.Close() })
	return &upgrade{session: s, chart: Chart{ID: ID{"shop", "db"}}, opts: Options{Cause: "attempt-2"}}
}

func TestPostRender_ProtectsTheClaimsOfDroppedObjects(t *testing.T) {
	var writes []string
	u := upgradeWith(t, map[string]string{
		"db": `{"metadata": {"uid": "db"}}`, "empty": `{"metadata": {"uid": "empty"}}`,
		"set": `{"metadata": {"uid": "set"}}`,
		"persistentvolumeclaims": `{"items": [{"metadata": {"name": "db-1", "ownerReferences": [{"uid": "db"}]}},
			{"metadata": {"name": "set-0", "ownerReferences": [{"uid": "set"}]}}]}`,
	}, func(request string) int {
		writes = append(writes, request)
		return http.StatusOK
	})
	u.base.objects = []object{
		newObject("db.example/v1", "Cluster", "shop", "db"), newObject("db.example/v1", "Cluster", "shop", "empty"),
		newObject("apps/v1", "StatefulSet", "shop", "set"),
	}
	_, err := u.postRender(t.Context(), nil)
	require.NoError(t, err)
	require.Equal(t, []string{
		`PATCH db {"metadata":{"annotations":{"helm.sh/resource-policy":"keep"}}}`,
		`PATCH set {"spec":{"persistentVolumeClaimRetentionPolicy":{"whenDeleted":"Retain"}}}`,
		`PATCH set-0 {"metadata":{"ownerReferences":[]}}`,
	}, writes)
}

func TestClearObstacles_RestoresAllButTheRefusedFields(t *testing.T) {
	u := upgradeWith(t, map[string]string{
		"secrets": "{}", "db": `{"spec": {"image": "v2", "storage": "2Gi", "wal": "1Gi", "added": true}}`,
	}, func(request string) int {
		if strings.Contains(request, "storage") || strings.Contains(request, "wal") {
			return http.StatusForbidden
		}
		return http.StatusOK
	})
	cluster := newObject("db.example/v1", "Cluster", "shop", "db")
	cluster.Object["spec"], u.rendered = map[string]any{"image": "v1", "storage": "1Gi"}, []object{cluster}
	failure := errors.New(`shop/db db.example/v1, Kind=Cluster: admission webhook "a" denied the request: no shrinking`)
	require.Equal(t, failure, u.clearObstacles(t.Context(), failure), "a new version gets no such help")

	u.opts.Restore = true
	require.NoError(t, u.clearObstacles(t.Context(), failure))
	keep, err := u.edit(t.Context(), cluster)
	require.NoError(t, err)
	require.True(t, keep)
	require.Equal(t, map[string]any{"image": "v1", "storage": "2Gi", "wal": "1Gi"}, cluster.Object["spec"])
	require.Equal(t, failure, u.clearObstacles(t.Context(), failure))
}

func TestReplaceImmutable_RecordsThePreHooksBeforeItDeletes(t *testing.T) {
	var writes []string
	u := upgradeWith(t, map[string]string{"set": "{}", "persistentvolumeclaims": "{}"}, func(request string) int {
		if strings.HasPrefix(request, http.MethodPost) {
			return http.StatusConflict
		}
		writes = append(writes, request)
		return http.StatusOK
	})
	u.chart.Replace, u.rendered = true, []object{newObject("apps/v1", "StatefulSet", "shop", "set")}
	u.base.record = &record{}
	u.base.Metadata.Name = "base"
	require.NoError(t, u.replaceImmutable(t.Context(), errors.New(`StatefulSet.apps "set" is invalid`)))
	require.Equal(t, `PATCH base {"metadata":{"labels":{"muster/pre-hooks":"attempt-2"}}}`, writes[0])
	require.Contains(t, writes[len(writes)-1], "DELETE set")
}

func newObject(apiVersion, kind, namespace, name string) object {
	return object{*kubeapi.NewObject(apiVersion, kind, namespace, name)}
}
