package image

import (
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// privateRegistry starts a registry with a private CA, and returns its host and the CA file.
func privateRegistry(t *testing.T, login bool) (host, ca string) {
	t.Helper()
	var registry http.Handler
	plain := startRegistry(t, func(next http.Handler) http.Handler { registry = next; return next })
	layout, _ := layoutOf(t, "linux/amd64", tarOf(t, file{name: "x", body: "1"}))
	push(t, layout, plain, "v1")
	if login {
		registry = withBasicAuth(registry)
	}
	s := httptest.NewTLSServer(registry)
	t.Cleanup(s.Close)
	ca = filepath.Join(t.TempDir(), "ca.crt")
	require.NoError(t, os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw}),
		0o644))
	return strings.TrimPrefix(s.URL, "https://"), ca
}

func withBasicAuth(registry http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if user, password, _ := r.BasicAuth(); user+password != "opssecret" {
			w.Header().Set("WWW-Authenticate", `Basic realm="r"`)
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		registry.ServeHTTP(w, r)
	})
}

func writeRegistries(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "registries.yaml")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func TestRegistries_TrustPrivateCA(t *testing.T) {
	host, ca := privateRegistry(t, true)
	ref := "oci:" + host + "/os:v1"
	_, err := tryOpen(t, ref, Options{})
	require.ErrorIs(t, err, ErrUnknownAuthority)
	require.NotErrorIs(t, err, ErrNoTLS)
	login := "configs: {'" + host + "': {auth: {username: ops, password: secret}}}\n"
	open(t, ref, Options{Insecure: true, Registries: writeRegistries(t, login)}) // as in Kairos
	_, err = tryOpen(t, ref, Options{
		Registries: writeRegistries(t, login+"mirrors: {'*': {endpoint: ['http://"+host+"']}}\n"),
	})
	require.ErrorIs(t, err, ErrUnknownAuthority, "an http:// endpoint does not disable verification")
	trusted := "configs:\n  '" + host + "':\n    tls: {ca_file: " + ca + "}\n"
	_, err = tryOpen(t, ref, Options{Registries: writeRegistries(t, trusted)})
	require.ErrorIs(t, err, ErrDenied)
	require.NotErrorIs(t, err, ErrUnknownAuthority, "now only credentials are missing")
	open(t, ref, Options{Registries: writeRegistries(t, trusted+"    auth: {username: ops, password: secret}\n")})

	text, err := os.ReadFile(ca)
	require.NoError(t, err)
	_, err = tryOpen(t, ref, Options{CACerts: []string{string(text)}})
	require.ErrorIs(t, err, ErrDenied)
	require.NotErrorIs(t, err, ErrUnknownAuthority, "the CA is configured")

	_, port, _ := strings.Cut(host, ":")
	_, err = tryOpen(t, "oci:localhost:"+port+"/os:v1", Options{})
	require.ErrorIs(t, err, ErrCertificate, "the certificate is for another host")
	require.NotErrorIs(t, err, ErrUnknownAuthority)
}

func TestRegistries_UseK3sMirrors(t *testing.T) {
	host, ca := privateRegistry(t, false)
	config := "configs:\n  '" + host + "': {tls: {ca_file: " + ca + "}}\n"
	for name, c := range map[string]struct{ ref, mirrors string }{
		"mirror of one registry": {"registry.invalid/os:v1", "registry.invalid: {endpoint: ['https://" + host + "']}"},
		"mirror of Docker Hub": {
			"os:v1", "docker.io: {endpoint: ['https://" + host + "/v2'], rewrite: {'^library/(.*)': '$1'}}",
		},
		"wildcard mirror": {"registry.invalid/os:v1", "'*': {endpoint: [" + host + "]}"},
		"rewritten repository": {
			"registry.invalid/edge/box:v1",
			"registry.invalid: {endpoint: ['https://" + host + "'], rewrite: {'^edge/box$': os}}",
		},
		"second endpoint": {
			"registry.invalid/os:v1", "registry.invalid: {endpoint: ['http://127.0.0.1:1', 'https://" + host + "']}",
		},
	} {
		t.Run(name, func(t *testing.T) {
			open(t, "oci:"+c.ref, Options{Registries: writeRegistries(t, "mirrors:\n  "+c.mirrors+"\n"+config)})
		})
	}
	plain := startRegistry(t, nil)
	layout, _ := layoutOf(t, "linux/amd64", tarOf(t, file{name: "x", body: "1"}))
	push(t, layout, plain, "v1")
	open(t, "oci:"+plain+"/os:v1",
		Options{Registries: writeRegistries(t, "mirrors: {'"+plain+"': {endpoint: ['http://"+plain+"']}}\n")})
}

// k3s#12326: K3s itself does not apply the credentials under "*" to a mirror.
func TestRegistries_ApplyWildcardCredentialsToMirror(t *testing.T) {
	var registry http.Handler
	plain := startRegistry(t, func(next http.Handler) http.Handler { registry = next; return next })
	layout, _ := layoutOf(t, "linux/amd64", tarOf(t, file{name: "x", body: "1"}))
	push(t, layout, plain, "v1")
	s := httptest.NewServer(withBasicAuth(registry))
	t.Cleanup(s.Close)
	open(t, "oci:registry.invalid/os:v1", Options{Registries: writeRegistries(t,
		"mirrors: {'*': {endpoint: ['"+s.URL+"']}}\nconfigs: {'*': {auth: {username: ops, password: secret}}}\n")})
}

func TestRegistries_ReportConfigErrors(t *testing.T) {
	for text, message := range map[string]string{
		"mirrors: {registry.invalid: {endpoints: [secret]}}":     "did you mean endpoint?",
		"configs: {registry.invalid: {auth: {password:secret}}}": "K3s ignores password",
		"mirrors: secret": "not in K3s's registries.yaml format",
		"mirrors: {registry.invalid: {endpoint: ['ftp://u:secret@x']}}":                       "mirrors.registry.invalid.endpoint: an endpoint must be a URL",
		"mirrors: {registry.invalid: {endpoint: ['https://x/artifactory/v2']}}":               "must begin with /v2",
		"mirrors: {registry.invalid: {endpoint: [x], rewrite: {'(': x}}}":                     "invalid regular expression",
		"configs: {'https://registry.invalid:5000': {auth: {username: x, password: secret}}}": "scheme; use registry.invalid:5000",
		"configs: {registry.invalid: {tls: {ca_file: /nonexistent}}}":                         "configs.registry.invalid.tls.ca_file",
		"configs: {registry.invalid: {tls: {ca_file: /dev/null}}}":                            "contains no PEM certificate",
		"configs: {registry.invalid: {tls: {cert_file: /nonexistent}}}":                       "tls.cert_file",
	} {
		path := writeRegistries(t, text)
		_, err := tryOpen(t, "oci:registry.invalid/os:v1", Options{Registries: path})
		require.ErrorContains(t, err, message, text)
		require.ErrorContains(t, err, path)
		require.NotContains(t, err.Error(), "secret")
	}
}
