package kubeapi_test

import (
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/k3s/kubeapi/kubeapitest"
)

// open returns a client of a server with this handler, and the path of its kubeconfig.
func open(t *testing.T, resp http.HandlerFunc) (*kubeapi.Client, string) {
	t.Helper()
	server := httptest.NewTLSServer(resp)
	t.Cleanup(server.Close)
	path := filepath.Join(t.TempDir(), "kubeconfig")
	require.NoError(t, os.WriteFile(path, kubeapitest.Kubeconfig(t, server, "secret"), 0o600))
	c, err := kubeapi.Open(path, time.Minute)
	require.NoError(t, err)
	t.Cleanup(c.Close)
	return c, path
}

func TestStatusError_CarriesHTTPCode(t *testing.T) {
	c, _ := open(t, func(w http.ResponseWriter, r *http.Request) {
		require.Equal(t, "Bearer secret", r.Header.Get("Authorization"))
		require.Equal(t, kubeapi.UserAgent, r.UserAgent())
		http.Error(w, "no", http.StatusNotFound)
	})
	_, err := c.Get(t.Context(), "/api/v1/nodes/n1?a=b")
	require.EqualError(t, err, "GET /api/v1/nodes/n1?a=b: 404 Not Found")
	require.True(t, kubeapi.IsStatus(err, http.StatusNotFound))
	require.False(t, kubeapi.IsStatus(err, http.StatusConflict))
}

func TestStatusError_QuotesServerMessage(t *testing.T) {
	c, _ := open(t, func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, `{"kind": "Status", "message": "policy \"mine\" denied\u001b[2J it"}`, http.StatusForbidden)
	})
	_, err := c.Do(t.Context(), http.MethodPatch, "/x", nil)
	require.EqualError(t, err, `PATCH /x: 403 Forbidden ("policy \"mine\" denied\x1b[2J it")`)
}

func TestClient_TruncatesOversizedResponse(t *testing.T) {
	c, _ := open(t, func(w http.ResponseWriter, _ *http.Request) {
		_, _ = w.Write([]byte(strings.Repeat("x", kubeapi.MaxResponseSize+1)))
	})
	body, err := c.Get(t.Context(), "/")
	require.NoError(t, err)
	require.Len(t, body, kubeapi.MaxResponseSize)
}

func TestClient_DetectsChangedKubeconfig(t *testing.T) {
	c, path := open(t, func(http.ResponseWriter, *http.Request) {})
	require.True(t, c.IsCurrent(path))
	require.False(t, c.IsCurrent(path+".other"))
	later := time.Now().Add(time.Hour)
	require.NoError(t, os.Chtimes(path, later, later))
	require.False(t, c.IsCurrent(path))
	require.NoError(t, os.Remove(path))
	require.False(t, c.IsCurrent(path))
	_, err := kubeapi.Open(path, time.Minute)
	require.ErrorIs(t, err, fs.ErrNotExist)
}
