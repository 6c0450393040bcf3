package config

import (
	"context"
	"encoding/pem"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// newPrivateCAServer returns a TLS server and its private CA's certificate in PEM.
func newPrivateCAServer(t *testing.T) (*httptest.Server, string) {
	t.Helper()
	s := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = w.Write([]byte("#cloud-config\np2p: {dns: true}\n"))
	}))
	t.Cleanup(s.Close)
	return s, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw}))
}

func indent(text string) string { return strings.ReplaceAll(strings.TrimSpace(text), "\n", "\n    ") }

type fetcherFunc func() ([]byte, error)

func (f fetcherFunc) Fetch(context.Context, string) ([]byte, error) { return f() }

func TestCACerts_AreInstalledBeforeFetch(t *testing.T) {
	_, ca := newPrivateCAServer(t)
	var trusted []string
	src := Sources{
		Dirs: []string{write(t, map[string]string{
			"a.yaml": "#cloud-config\nconfig_url: https://server.example/\nca_certs:\n  trusted:\n  - |\n    " +
				indent(ca) + "\n",
		})},
		Trust: func(certificates []string, _ bool) error { trusted = certificates; return nil },
		Fetcher: fetcherFunc(func() ([]byte, error) {
			require.Equal(t, []string{ca}, trusted)
			return []byte("#cloud-config\np2p: {dns: true}\n"), nil
		}),
	}
	c, warnings := load(t, src)
	require.Equal(t, []string{ca}, c.CACerts)
	require.NotContains(t, warnings, "ca_certs")

	one, _ := load(t, Sources{Dirs: []string{
		write(t, map[string]string{"a.yaml": "#cloud-config\nca_certs:\n  trusted: |\n    " + indent(ca) + "\n"}),
	}})
	require.Equal(t, []string{ca}, one.CACerts, "cloud-init accepts a scalar")
}

func TestHTTPFetcher_SuggestsCACertsForUnknownCA(t *testing.T) {
	s, _ := newPrivateCAServer(t)
	_, err := HTTPFetcher{}.fetchOnce(t.Context(), s.URL)
	require.ErrorContains(t, err, "ca_certs.trusted")
}

func TestCABundle_MatchesConfiguration(t *testing.T) {
	path := filepath.Join(t.TempDir(), "certs", "a.pem")
	expect := func(want string, before bool, certificates ...string) {
		t.Helper()
		require.NoError(t, writeCABundle(path, certificates, before))
		text, err := os.ReadFile(path)
		require.Equal(t, want == "", errors.Is(err, os.ErrNotExist))
		require.Equal(t, want, string(text))
	}
	expect("", false)
	expect("one\ntwo\n", false, "one\n", "two")
	expect("one\ntwo\n", true) // they came from a server that is now unreachable
	expect("one\ntwo\nthree\n", true, "three")
	expect("two\n", false, "two")
	expect("", false)
}

func TestCACerts_RejectInvalidPEM(t *testing.T) {
	_, ca := newPrivateCAServer(t)
	require.Empty(t, checkCertificates(ca+ca))
	for text, expect := range map[string]string{
		"/etc/ca.crt": "must be a complete PEM certificate",
		"-----BEGIN RSA PRIVATE KEY-----\nAAAA\n-----END RSA PRIVATE KEY-----\n": "private key",
		"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n":         "malformed",
		"-----BEGIN PUBLIC KEY-----\nAAAA\n-----END PUBLIC KEY-----\n":           "only PEM certificates",
	} {
		require.Contains(t, checkCertificates(text), expect)
	}
}
