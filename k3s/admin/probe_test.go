package admin

import (
	"crypto/x509"
	"encoding/pem"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/upstream"
)

func TestProbeAPI_RequiresAnswerWithCertificateForAddress(t *testing.T) {
	c := &Cluster{Root: t.TempDir()}
	require.NoError(t, os.MkdirAll(c.Root+upstream.ServerTLS, 0o700))
	serve := func(host string, status int) *httptest.Server {
		listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", host+":0")
		require.NoError(t, err)
		server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) }))
		require.NoError(t, server.Listener.Close())
		server.Listener = listener
		server.StartTLS() // its certificate is for 127.0.0.1
		t.Cleanup(server.Close)
		return server
	}
	probe := func(server *httptest.Server) error { return c.ProbeAPI(t.Context(), server.Listener.Addr().String()) }

	good := serve("127.0.0.1", http.StatusUnauthorized)
	require.NoError(t, os.WriteFile(c.Root+upstream.ServerCA, nil, 0o600))
	require.ErrorAs(t, probe(good), new(x509.UnknownAuthorityError))

	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: good.Certificate().Raw})
	require.NoError(t, os.WriteFile(c.Root+upstream.ServerCA, ca, 0o600))
	require.NoError(t, probe(good))
	require.ErrorAs(t, probe(serve("127.0.0.2", http.StatusUnauthorized)), new(x509.HostnameError))
	require.ErrorContains(t, probe(serve("127.0.0.1", http.StatusServiceUnavailable)), "503")
	good.Close()
	require.Error(t, probe(good))
}
