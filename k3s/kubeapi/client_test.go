package kubeapi_test

import (
	"context"
	"crypto/ed25519"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"k8s.io/client-go/util/cert"

	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/k3s/kubeapi/kubeapitest"
)

// open returns a client of a server with this handler, and the path of its kubeconfig.
func open(t testing.TB, resp http.HandlerFunc) (*kubeapi.Client, string) {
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

// A worker's kubeconfig names its CA by a path, which stays the same when the node joins another cluster.
func TestOpen_TrustsTheCurrentCAFile(t *testing.T) {
	server := httptest.NewTLSServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	t.Cleanup(server.Close)
	dir := t.TempDir()
	path := filepath.Join(dir, "kubeconfig")
	require.NoError(t, os.WriteFile(path, fmt.Appendf(nil, `current-context: c
contexts: [{name: c, context: {cluster: c}}]
clusters: [{name: c, cluster: {server: %q, certificate-authority: ca.crt}}]
`, server.URL), 0o600))
	getWith := func(ca *x509.Certificate) error {
		text, err := cert.EncodeCertificates(ca)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(dir, "ca.crt"), text, 0o600))
		c, err := kubeapi.Open(path, time.Minute)
		require.NoError(t, err)
		t.Cleanup(c.Close) // also keeps its transport in client-go's cache
		_, err = c.Get(t.Context(), "/")
		return err
	}
	former, err := cert.NewSelfSignedCACert(cert.Config{CommonName: "former"}, ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)))
	require.NoError(t, err)
	require.ErrorAs(t, getWith(former), new(x509.UnknownAuthorityError))
	require.NoError(t, getWith(server.Certificate()))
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

func TestClient_RefusesOversizedResponse(t *testing.T) {
	for size, want := range map[int]error{kubeapi.MaxObjectSize: nil, kubeapi.MaxObjectSize + 1: kubeapi.ErrTooLarge} {
		c, _ := open(t, func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(make([]byte, size)) })
		_, err := c.Get(t.Context(), "/")
		require.ErrorIs(t, err, want)
	}
}

func TestDiagnose_AsksReadyz(t *testing.T) {
	failure := errors.New("unreadable")
	expired, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	for name, tc := range map[string]struct {
		ctx    context.Context
		readyz int
		isDown bool
	}{
		"ready":                     {t.Context(), http.StatusOK, false},
		"not ready":                 {t.Context(), http.StatusInternalServerError, true},
		"expired credentials":       {t.Context(), http.StatusUnauthorized, true},
		"ready, after the deadline": {expired, http.StatusOK, false},
		"down, after the deadline":  {expired, http.StatusInternalServerError, true},
		"canceled":                  {canceled, http.StatusInternalServerError, false},
	} {
		t.Run(name, func(t *testing.T) {
			c, _ := open(t, func(w http.ResponseWriter, r *http.Request) {
				assert.Equal(t, "/readyz", r.URL.Path)
				w.WriteHeader(tc.readyz)
			})
			require.NoError(t, c.Diagnose(tc.ctx, nil))
			err := c.Diagnose(tc.ctx, failure)
			require.ErrorIs(t, err, failure)
			require.Equal(t, tc.isDown, errors.Is(err, kubeapi.ErrNotReady))
		})
	}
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
