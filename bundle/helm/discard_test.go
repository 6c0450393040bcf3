package helm

import (
	"bytes"
	"compress/gzip"
	"encoding/base64"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/kubeapi/kubeapitest"
)

func TestDiscard_KeepsTheSecretsOfAFailedInstallation(t *testing.T) {
	var packed bytes.Buffer
	zipper := gzip.NewWriter(&packed)
	fmt.Fprintf(zipper, `{"manifest": %q}`, "{apiVersion: v1, kind: Secret, metadata: {name: password}}\n---\n"+
		"{apiVersion: v1, kind: Service, metadata: {name: db}}")
	require.NoError(t, zipper.Close())
	encode := base64.StdEncoding.EncodeToString
	var deleted []string
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodDelete {
			deleted = append(deleted, path.Base(r.URL.Path))
		}
		fmt.Fprintf(w, `{"data": {"release": %q},
			"metadata": {"annotations": {"meta.helm.sh/release-namespace": "shop", "meta.helm.sh/release-name": "db"}},
			"resources": [{"name": "secrets", "kind": "Secret"}, {"name": "services", "kind": "Service"}]}`,
			encode([]byte(encode(packed.Bytes()))))
	}))
	defer server.Close()
	client := &Client{Kubeconfig: filepath.Join(t.TempDir(), "kubeconfig")}
	require.NoError(t, os.WriteFile(client.Kubeconfig, kubeapitest.Kubeconfig(t, server, "secret"), 0o600))
	s, err := client.open()
	require.NoError(t, err)
	defer s.api.Close()

	var failed record
	failed.Metadata.Namespace, failed.Metadata.Name = "shop", "record"
	r, err := s.revision(t.Context(), &failed)
	require.NoError(t, err)
	u := upgrade{session: s, chart: Chart{ID: ID{"shop", "db"}}}
	require.NoError(t, u.discard(t.Context(), r))
	require.Equal(t, []string{"db", "record"}, deleted)
}
