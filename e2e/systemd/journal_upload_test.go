package systemd

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/lab"
)

const uploadUnit = "systemd-journal-upload.service"

// newLogsCertificate returns a self-signed certificate for both ends of the upload, and its key, in PEM format.
func newLogsCertificate(t *testing.T) (certificate, key []byte) {
	t.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(24 * time.Hour), IsCA: true, BasicConstraintsValid: true,
		DNSNames: []string{"logs.example"}, Subject: pkix.Name{CommonName: "logs.example"},
	}
	certificate, err = x509.CreateCertificate(rand.Reader, template, template, private.Public(), private)
	require.NoError(t, err)
	key, err = x509.MarshalPKCS8PrivateKey(private)
	require.NoError(t, err)
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})
}

// documentedUploadConfig returns the cloud-config of the monitoring guide, with these credentials.
func documentedUploadConfig(t *testing.T, credentials string) string {
	t.Helper()
	guide, err := os.ReadFile("../../docs/guides/monitoring.md")
	require.NoError(t, err)
	pattern := regexp.MustCompile("(?s)```yaml\n(write_files:\n.*?)( +)REPLACE_WITH_\\w+\n```")
	block := pattern.FindStringSubmatch(string(guide))
	require.NotNil(t, block)
	return "#cloud-config\n" + block[1] + regexp.MustCompile(`(?m)^`).ReplaceAllString(credentials, block[2])
}

// inNetwork calls fn in the container's network namespace.
func (c *container) inNetwork(fn func() error) error {
	return lab.InNetNS(fmt.Sprintf("/proc/%d/ns/net", c.leader), fn)
}

// connectUplink lets the node reach the receiver as logs.example, through a proxy that verifies its certificate.
func connectUplink(node, receiver *container, pair tls.Certificate) (disconnect func()) {
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: "127.0.0.1:19532"})
	dial := func(ctx context.Context, network, address string) (conn net.Conn, err error) {
		err = receiver.inNetwork(func() (err error) {
			conn, err = new(net.Dialer).DialContext(ctx, network, address)
			return err
		})
		return conn, err
	}
	proxy.Transport = &http.Transport{DialContext: dial}
	server := &httptest.Server{Config: &http.Server{Handler: proxy}, TLS: &tls.Config{
		Certificates: []tls.Certificate{pair}, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: x509.NewCertPool(),
	}}
	server.TLS.ClientCAs.AddCert(pair.Leaf)
	require.NoError(node.t, node.inNetwork(func() (err error) {
		server.Listener, err = new(net.ListenConfig).Listen(node.t.Context(), "tcp", "127.0.0.1:443")
		return err
	}))
	server.StartTLS()
	node.t.Cleanup(server.Close)
	return server.Close
}

// As on Muster's OS image, only /oem, /var/log and the machine ID survive a reboot of the node.
func TestLongJournalUpload_ResumesAfterOutageAndReboot(t *testing.T) {
	muster, _ := findBinaries(t)
	debian, root, oem, logs := rootfs(t, "trixie", "systemd-journal-remote"), t.TempDir(), t.TempDir(), t.TempDir()
	certificate, key := newLogsCertificate(t)
	pair, err := tls.X509KeyPair(certificate, key)
	require.NoError(t, err)
	out, err := exec.CommandContext(t.Context(), "sh", "-ec", `cp -a --reflink=auto "$1/." "$0"
		files=../../deploy/os/files/usr/lib/systemd
		cp -a $files/journald.conf.d $files/system "$0/usr/lib/systemd/"
		cp ../../deploy/systemd/cos-setup-boot.service "$0/usr/lib/systemd/system/"
		systemctl --root "$0" enable cos-setup-boot.service
		cp "$2" "$0/usr/bin/muster"
		chmod 755 "$4"
		echo 0123456789abcdef0123456789abcdef >"$0/etc/machine-id"
		echo 127.0.0.1 logs.example >>"$0/etc/hosts"
		mkdir -p "$0/etc/ssl/certs"
		echo "$3" >"$0/etc/ssl/certs/ca-certificates.crt"`,
		root, debian, muster, string(certificate), logs).CombinedOutput()
	require.NoError(t, err, "%s", out)
	bootNode := func() *container {
		return bootFrom(t, root, "--volatile=overlay", "--link-journal=no",
			"--bind="+oem+":/oem", "--bind="+logs+":/var/log")
	}
	receiver := bootFrom(t, debian, "--volatile=overlay")
	receiver.run("systemd-run", "/usr/lib/systemd/systemd-journal-remote", "--listen-http=127.0.0.1:19532",
		"--split-mode=none", "--output=/shared/site.journal")

	node := bootNode()
	// requireUploaded logs a mark, and then compares the whole journal up to it with the receiver's.
	requireUploaded := func(mark string) {
		t.Helper()
		const show = "journalctl --quiet --all --no-pager --output=short-unix --no-hostname"
		node.run("sh", "-c", "echo "+mark+" | systemd-cat")
		var received string
		if !assert.Eventually(t, func() bool {
			received, _ = receiver.try("sh", "-c", show+" --file=/shared/site.journal") // the file may not exist yet
			return strings.Contains(received, mark)
		}, 3*waitTimeout, time.Second) {
			require.FailNow(t, mark+" has not arrived", node.run("journalctl", "--lines=40"))
		}
		logged, _, _ := strings.Cut(node.run("sh", "-c", show), mark)
		for line := range strings.Lines(logged) {
			require.True(t, strings.Contains(received, line), "missing: %s", line)
		}
		// Only an upload that is interrupted may repeat entries.
		first, _, _ := strings.Cut(logged, "\n")
		require.Equal(t, 1, strings.Count(received, first), "the upload must resume at its cursor")
		t.Logf("all %d entries have arrived", strings.Count(logged, "\n")+1)
	}
	waitRetry := func() {
		before := node.unitProperty(uploadUnit, "NRestarts")
		node.eventually(waitTimeout, "another attempt", func() bool {
			return node.unitProperty(uploadUnit, "NRestarts") != before
		})
	}
	require.Equal(t, "no", node.unitProperty(uploadUnit, "ConditionResult"), "nothing is uploaded by default")
	require.Equal(t, "0", node.unitProperty(uploadUnit, "StartLimitIntervalUSec"), "the attempts are not limited")

	config := documentedUploadConfig(t, string(certificate)+string(key))
	require.NoError(t, os.WriteFile(filepath.Join(oem, "90_site.yaml"), []byte(config), 0o600))
	node.stop()
	node = bootNode()
	disconnect := connectUplink(node, receiver, pair)
	requireUploaded("first-upload")
	requireUploaded("before-the-outage") // in a second upload, so the first one is complete

	disconnect()
	node.run("sh", "-c", "seq 1 500 | systemd-cat")
	waitRetry()
	node.stop()
	node = bootNode()
	node.run("sh", "-c", "seq 501 1000 | systemd-cat")
	waitRetry()
	connectUplink(node, receiver, pair)
	requireUploaded("after-the-outage")
}
