package netprobe

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func probe(ctx context.Context, l net.Listener, p Port) error {
	at := netip.MustParseAddrPort(l.Addr().String())
	p.Number = at.Port()
	return Host.Probe(ctx, at.Addr(), p)
}

func TestProbe_NeedsAResponseFromTheApplication(t *testing.T) {
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Host == "till.example" && r.URL.Path == "/no-endpoints" {
			w.WriteHeader(http.StatusServiceUnavailable)
		} else {
			w.WriteHeader(http.StatusUnauthorized)
		}
	})
	for scheme, server := range map[string]*httptest.Server{"http": httptest.NewServer(handler), "https": httptest.NewTLSServer(handler)} {
		require.NoError(t, probe(t.Context(), server.Listener, Port{Scheme: scheme}))
		ingress := Port{Scheme: scheme, Host: "till.example", Path: "/no-endpoints"}
		require.ErrorContains(t, probe(t.Context(), server.Listener, ingress), "503")
		server.Close()
		require.ErrorIs(t, probe(t.Context(), server.Listener, Port{Scheme: scheme}), syscall.ECONNREFUSED)
	}
}

func TestProbe_FailsOnAServerThatHangs(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	require.Error(t, probe(ctx, l, Port{Scheme: "http"}))
	require.NoError(t, probe(t.Context(), l, Port{}), "a handshake cannot tell")
}

func TestProbe_DistinguishesAmbiguousResponses(t *testing.T) {
	for _, code := range []int{http.StatusNotFound, http.StatusInternalServerError} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(code) }))
		t.Cleanup(server.Close)
		require.ErrorIs(t, probe(t.Context(), server.Listener, Port{Scheme: "http"}), ErrAmbiguous)
	}
}
