package systemd

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"math/big"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Releases whose download fails. Any other version is served intact.
const (
	corruptRelease   = "v1.36.1+k3s1"
	truncatedRelease = "v1.36.2+k3s1"
)

// serveReleases fakes K3s's releases on github.com, including the redirect to a second host. Its certificate is from a
// private CA that no system trusts.
func serveReleases() error {
	binary, err := os.ReadFile("/shared/k3s-real")
	if err != nil {
		return err
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	names := []string{"github.com", "release-assets.githubusercontent.com"}
	template := x509.Certificate{
		SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour), DNSNames: names, IsCA: true, BasicConstraintsValid: true,
	}
	certificate, err := x509.CreateCertificate(rand.Reader, &template, &template, key.Public(), key)
	if err != nil {
		return err
	}
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate})
	if err := os.WriteFile("/shared/authority", text, 0o600); err != nil {
		return err
	}
	server := http.Server{
		Addr: "127.0.0.1:443", ReadHeaderTimeout: time.Minute,
		TLSConfig: &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{certificate}, PrivateKey: key}}},
	}
	server.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		version, file := path.Base(path.Dir(r.URL.Path)), path.Base(r.URL.Path)
		switch {
		case r.Host == names[0] && !strings.HasPrefix(r.URL.Path, "/k3s-io/k3s/releases/download/"):
			http.NotFound(w, r)
		case r.Host == names[0]:
			http.Redirect(w, r, "https://"+names[1]+"/"+r.URL.EscapedPath(), http.StatusFound)
		case file == "sha256sum-amd64.txt":
			fmt.Fprintf(w, "%x  k3s\n", sha256.Sum256(binary))
		case version == corruptRelease:
			_, _ = w.Write(binary[1:])
		default:
			w.Header().Set("Content-Length", fmt.Sprint(len(binary)))
			if version == truncatedRelease {
				_, _ = w.Write(binary[:len(binary)/3])
				return
			}
			_, _ = w.Write(binary)
		}
	})
	return server.ListenAndServeTLS("", "")
}

func TestLongJoin_DownloadsK3s(t *testing.T) {
	c := bootHosts(t, 1)[0]
	c.installPackage()
	requireJoinFails := func(want string, extraArgs ...string) {
		t.Helper()
		out, err := c.try(append([]string{"muster", "deploy", "join", "--config", "/shared/site.yaml"}, extraArgs...)...)
		t.Log(out)
		require.Error(t, err)
		require.Contains(t, out, want)
		c.run("sh", "-euc", "[ ! -e /etc/muster ]; [ ! -e /usr/local/.muster ]")
	}
	c.run("sh", "-euc", `printf '#cloud-config\np2p: {minimum_nodes: 1, network_token: %s}\n' "$(cat /shared/token)" >/shared/site.yaml
		echo 127.0.0.1 github.com release-assets.githubusercontent.com >>/etc/hosts`)
	requireJoinFails("copy this file to it and add --k3s FILE:")

	copySelf(t, filepath.Join(c.shared, "releases"))
	c.run("systemd-run", "--quiet", "--unit=releases", "/shared/releases")
	c.eventually(waitTimeout, "the server", func() bool { _, err := os.Stat(filepath.Join(c.shared, "authority")); return err == nil })
	c.eventually(waitTimeout, "the sentence about its certificate", func() bool {
		out, _ := c.try("muster", "deploy", "join", "--config", "/shared/site.yaml")
		return strings.Contains(out, "add that CA to ca_certs.trusted")
	})
	c.run("sh", "-euc", `{ printf 'ca_certs:\n  trusted:\n  - |\n'; sed 's/^/    /' /shared/authority; } >>/shared/site.yaml`)
	requireJoinFails("checksum is", "--k3s", corruptRelease)
	requireJoinFails("unexpected EOF", "--k3s", truncatedRelease)
	t.Log(c.run("muster", "deploy", "join", "--config", "/shared/site.yaml"))
	c.waitReady()
	// The server offers K3S_BIN under the name of the default release, whatever its version is.
	require.Contains(t, c.run("muster", "nodes"), strings.Fields(c.run("/shared/k3s-real", "--version"))[2])

	// A reset needs no download.
	c.run("systemctl", "stop", "releases")
	c.run("muster", "os", "reset", "--yes")
	c.waitReady()
}
