package helm

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/kubeapi/kubeapitest"
)

func TestProtectData_KeepsClaimsAndRetainsCollectableVolumes(t *testing.T) {
	var patches []string
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch body, _ := io.ReadAll(r.Body); {
		case r.Method == http.MethodPatch:
			patches = append(patches, r.URL.Path+" "+string(body))
		case r.URL.Path == "/api/v1":
			fmt.Fprint(w, `{"resources": [{"name": "persistentvolumeclaims", "kind": "PersistentVolumeClaim", "namespaced": true}]}`)
		default:
			fmt.Fprint(w, `{"items": [
				{"metadata": {"name": "data"}, "spec": {"volumeName": "plain"}},
				{"metadata": {"name": "data-db-2"}, "spec": {"volumeName": "scaled"}},
				{"metadata": {"ownerReferences": [{"kind": "Cluster"}]}, "spec": {"volumeName": "owned"}},
				{"metadata": {"ownerReferences": [{"kind": "Cluster"}]}},
				{"metadata": {"annotations": {"helm.sh/hook": "pre-install"}}, "spec": {"volumeName": "hook"}},
				{"metadata": {"ownerReferences": [{"kind": "Pod"}]}, "spec": {"volumeName": "scratch"}}]}`)
		}
	}))
	defer server.Close()
	client := &Client{Kubeconfig: filepath.Join(t.TempDir(), "kubeconfig")}
	require.NoError(t, os.WriteFile(client.Kubeconfig, kubeapitest.Kubeconfig(t, server, "secret"), 0o600))
	s, err := client.open()
	require.NoError(t, err)
	defer s.api.Close()
	objects, err := parseManifest([]byte(`
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec: {persistentVolumeClaimRetentionPolicy: {whenScaled: Delete}}
`), "shop")
	require.NoError(t, err)

	require.NoError(t, s.protectData(t.Context(), objects))
	const retain = ` {"spec":{"persistentVolumeReclaimPolicy":"Retain"}}`
	require.Equal(t, []string{
		`/api/v1/namespaces/shop/persistentvolumeclaims/data {"metadata":{"annotations":{"helm.sh/resource-policy":"keep"}}}`,
		"/api/v1/persistentvolumes/scaled" + retain, "/api/v1/persistentvolumes/owned" + retain,
		"/api/v1/persistentvolumes/hook" + retain,
	}, patches)
}
