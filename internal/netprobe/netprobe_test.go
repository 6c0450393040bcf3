package netprobe

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func probe(ctx context.Context, l net.Listener, p Port) error {
	at := netip.MustParseAddrPort(l.Addr().String())
	p.Number = at.Port()
	_, err := Host.Probe(ctx, at.Addr(), p)
	return err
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

func TestProbe_ChecksTheStatusAndRevealsNoBody(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		code, err := strconv.Atoi(r.URL.RawQuery)
		if err != nil {
			c, _, _ := w.(http.Hijacker).Hijack()
			fmt.Fprintln(c, "secret")
			c.Close()
			return
		}
		w.WriteHeader(http.StatusEarlyHints)
		w.Header().Set("Location", "/?500")
		http.Error(w, "secret", code)
	}))
	defer server.Close()
	for query, passes := range map[string]struct{ declared, undeclared bool }{
		"200": {true, true}, "302": {true, true}, "404": {false, true}, "500": {}, "502": {}, "not-http": {false, true},
	} {
		err := probe(t.Context(), server.Listener, Port{Scheme: "http", Path: "/?" + query, IsDeclared: true})
		require.Equal(t, passes.declared, err == nil, query)
		require.NotContains(t, fmt.Sprint(err), "secret")
		err = probe(t.Context(), server.Listener, Port{Scheme: "http", Path: "/?" + query})
		require.Equal(t, passes.undeclared, err == nil, query)
	}
	require.Error(t, probe(t.Context(), server.Listener, Port{Scheme: "https"}), "a failed handshake")
}

const day = 24 * time.Hour

// validFor returns a certificate of till.example whose validity is relative to now.
func validFor(from, to time.Duration) *x509.Certificate {
	return &x509.Certificate{NotBefore: time.Now().Add(from), NotAfter: time.Now().Add(to), DNSNames: []string{"till.example"}}
}

func TestProbe_ChecksTheCertificateWithoutACA(t *testing.T) {
	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	for name, c := range map[string]struct {
		certificate *x509.Certificate
		host        string
		clients     tls.ClientAuthType
		want        error
	}{
		"valid":               {certificate: validFor(-day, day), host: "till.example"},
		"no name to check":    {certificate: validFor(-day, day)},
		"another name":        {certificate: validFor(-day, day), host: "other.example", want: ErrCertificate},
		"expired":             {certificate: validFor(-day, -time.Hour), want: ErrCertificate},
		"not valid yet":       {certificate: validFor(time.Hour, day), want: ErrCertificate},
		"mutual TLS":          {certificate: validFor(-day, day), clients: tls.RequireAnyClientCert},
		"mutual TLS, expired": {certificate: validFor(-day, -time.Hour), clients: tls.RequireAnyClientCert, want: ErrCertificate},
	} {
		der, err := x509.CreateCertificate(rand.Reader, c.certificate, c.certificate, public, private)
		require.NoError(t, err)
		for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
			server := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
			server.TLS = &tls.Config{
				Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: private}}, ClientAuth: c.clients, MaxVersion: version,
			}
			server.StartTLS()
			t.Cleanup(server.Close)
			port := Port{Scheme: "https", Host: c.host, VerifiesHost: c.host != "", IsDeclared: true}
			require.ErrorIs(t, probe(t.Context(), server.Listener, port), c.want, name)
		}
	}
}

func TestExpiresSoon_TakesTheLaterOfBothLimits(t *testing.T) {
	require.False(t, ExpiresSoon(validFor(-343*day, 22*day)))
	require.True(t, ExpiresSoon(validFor(-345*day, 20*day)))
	require.False(t, ExpiresSoon(validFor(-74*day, 16*day)))
	require.True(t, ExpiresSoon(validFor(-76*day, 14*day)))
}
