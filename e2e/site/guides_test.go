package site

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"math/big"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/lab"
)

// The guides' site has the nodes kiosk-1 and kiosk-2. Two more lab nodes serve as laptops.
const adminLaptop, annaLaptop = "n3", "n4"

var kiosks = []string{"n1", "n2"}

// The commands are taken from the Markdown, and run on a laptop in the order in which the guides build on each other.
// Only the laptops can reach "Docker Hub", so every pod's image comes from the bundle.
func TestLongGuides_RunAsWritten(t *testing.T) {
	t.Parallel()
	g := startGuideSite(t)
	g.follow("applications")
	g.follow("helm-and-flux")
	g.follow("storage")
	g.follow("debug-node")
}

type guideSite struct {
	*testSite
	t *testing.T
	// keyDir holds cosign.key and cosign.pub.
	keyDir string
}

func startGuideSite(t *testing.T) *guideSite {
	t.Helper()
	laptop := newConfig(t) // a different token; the agents are killed below
	laptop.NoK3s, laptop.JoinOnly = true, true
	certificate, caFile := newSelfSignedCertificate(t, "registry.example", "index.docker.io")
	crane := findTool(t, cranePackage)
	cosign := findTool(t, cosignPackage)
	g := &guideSite{t: t, keyDir: t.TempDir()}
	generate := exec.CommandContext(t.Context(), cosign, "generate-key-pair")
	generate.Dir, generate.Env = g.keyDir, append(os.Environ(), "COSIGN_PASSWORD=")
	out, err := generate.CombinedOutput()
	require.NoError(t, err, "%s", out)
	g.testSite = startSite(t, 4, laptop, withK3sServers(1), withHelm(t), func(o *siteOptions) {
		o.NodeConfig = g.kioskConfigs()
		o.Binds = map[string]string{
			"/etc/ssl/certs/guides.pem": caFile, "/usr/local/bin/crane": crane, "/usr/local/bin/cosign": cosign,
			"/root/cosign.key": filepath.Join(g.keyDir, "cosign.key"), "/root/cosign.pub": filepath.Join(g.keyDir, "cosign.pub"),
		}
	}, withAddons(t))
	g.serveRegistry(certificate)
	g.prepareKiosks()
	for _, node := range []string{adminLaptop, annaLaptop} {
		require.NoError(t, g.KillAgent(t.Context(), node, unix.SIGKILL))
		g.resolveToSwitch(node, "registry.example index.docker.io")
	}
	g.run(adminLaptop, "mkdir", "/media/usb")
	g.enrol(adminLaptop, "ben", "admin")
	g.enrol(annaLaptop, "anna", "operator")
	g.run(adminLaptop, "sh", "-c", "cd; muster --site berlin config show >site.yaml") // the owner's file
	return g
}

const (
	cosignPackage = "github.com/sigstore/cosign/v3/cmd/cosign@v3.0.4"
	cranePackage  = "github.com/google/go-containerregistry/cmd/crane@v0.21.6"
	sopsPackage   = "github.com/getsops/sops/v3/cmd/sops@v3.13.1"
)

// toolBuilds lets parallel tests share one build of a tool, which takes minutes.
var toolBuilds sync.Mutex

// findTool returns the path of a Go program in PATH. If it is missing, it builds the given package and version.
func findTool(t *testing.T, pkg string) string {
	t.Helper()
	program, _, _ := strings.Cut(filepath.Base(pkg), "@")
	if path, err := exec.LookPath(program); err == nil {
		return path
	}
	toolBuilds.Lock()
	defer toolBuilds.Unlock()
	dir := filepath.Join(sharedDir, "tools")
	install := exec.CommandContext(t.Context(), "go", "install", pkg)
	install.Env = append(os.Environ(), "GOBIN="+dir, "CGO_ENABLED=0")
	out, err := install.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return filepath.Join(dir, program)
}

// kioskConfigs returns the nodes' configurations, with a new token.
func (g *guideSite) kioskConfigs() map[string][]byte {
	config, configs := newConfig(g.t), map[string][]byte{}
	key, err := os.ReadFile(filepath.Join(g.keyDir, "cosign.pub"))
	require.NoError(g.t, err)
	config.Extra = map[string]any{"cosign-key": string(key), "upgrade": map[string]any{"health_deadline": "1m"}}
	config.K3s = map[string]any{"pod_security": "baseline"}
	for i, node := range kiosks {
		config.Hostname = fmt.Sprintf("kiosk-%d", i+1)
		configs[node] = config.yaml(g.t)
	}
	return configs
}

func (g *guideSite) prepareKiosks() {
	g.waitReady(readyTimeout, kiosks...)
	for _, node := range kiosks {
		g.resolveToSwitch(node, "registry.example")
	}
}

func (g *guideSite) resolveToSwitch(node, hosts string) {
	address, err := g.SwitchAddr()
	require.NoError(g.t, err)
	g.run(node, "sh", "-c", fmt.Sprintf("echo %s %s >>/etc/hosts", address, hosts))
}

// enrol gives a laptop access to the site, under the name berlin.
func (g *guideSite) enrol(laptop, user, role string) {
	id := regexp.MustCompile(`12D3Koo\w+`).FindString(g.run(laptop, "muster", "login"))
	var file string
	g.eventually(shortTimeout, "the site accepts users", func() (err error) {
		file, err = g.Exec(g.t.Context(), g.masters()[0], "muster", "user", "add", id, "--name", user, "--role", role)
		return err
	})
	var out bytes.Buffer
	require.NoError(g.t, g.Run(g.t.Context(), laptop, lab.Command{
		Args: strings.Fields("muster login - --name berlin --replace"), Stdin: strings.NewReader(file), Stderr: &out,
	}), &out)
}

// follow runs a guide's steps and logs the transcript.
func (g *guideSite) follow(page string) {
	for _, step := range readPage(g.t, "guides/"+page) {
		if step.path != "" {
			g.writeFile(step)
			continue
		}
		laptop := adminLaptop
		if step.asAnna {
			laptop = annaLaptop
		}
		out, err := g.runStep(laptop, step)
		g.t.Logf("%s: $ %s%s", page, step.command, out)
		if step.fails {
			assert.Error(g.t, err, "%s: %s", page, step.command)
		} else if !assert.NoError(g.t, err, "%s: %s", page, step.command) {
			return
		}
		assert.Empty(g.t, step.missingWords(out), "%s shows other output for %s", page, step.command)
	}
}

func (g *guideSite) writeFile(step guideStep) {
	for _, laptop := range []string{adminLaptop, annaLaptop} {
		require.NoError(g.t, g.Run(g.t.Context(), laptop, lab.Command{
			Args:  []string{"install", "-D", "-m", "644", "/dev/stdin", "/root/" + step.path},
			Stdin: strings.NewReader(step.content),
		}))
	}
}

// shellPrelude keeps variables and functions from one command to the next, as an interactive shell does.
const shellPrelude = `cd; touch .variables; . ./.variables; trap '{ export -p; declare -f; } >~/.variables' EXIT
set -ae -o pipefail
`

// runStep returns the combined output of a step's command.
func (s *testSite) runStep(laptop string, step guideStep) (string, error) {
	ctx, cancel := context.WithTimeout(s.t.Context(), readyTimeout)
	defer cancel()
	var out bytes.Buffer
	command := lab.Command{Args: []string{"bash", "-c", shellPrelude + step.command}, Stdout: &out, Stderr: &out}
	command.Env = []string{"COSIGN_PASSWORD=", "SHELL=/bin/bash"}
	if step.input != "" { // script(1) provides a terminal
		command.Args = []string{"script", "--quiet", "--return", "--command", shellPrelude + step.command, "/dev/null"}
		command.Stdin = strings.NewReader(step.input)
	}
	err := s.Run(ctx, laptop, command)
	return out.String(), err
}

// newSelfSignedCertificate returns a certificate for the hosts, and a file that holds it.
func newSelfSignedCertificate(t *testing.T, hosts ...string) (certificate tls.Certificate, file string) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(24 * time.Hour), IsCA: true, BasicConstraintsValid: true,
		DNSNames: hosts,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	require.NoError(t, err)
	file = filepath.Join(t.TempDir(), "ca.pem")
	require.NoError(t, os.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o644))
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, file
}

// serveRegistry runs one registry under both names on the lab's LAN, with the image busybox:1.37.
func (g *guideSite) serveRegistry(certificate tls.Certificate) {
	listener, err := g.ListenSwitch(g.t.Context(), ":443")
	require.NoError(g.t, err)
	handler := registry.New(registry.Logger(log.New(io.Discard, "", 0)))
	server := &http.Server{Handler: handler, TLSConfig: &tls.Config{Certificates: []tls.Certificate{certificate}}}
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.ServeTLS(listener, "", "") }) // returns when the server is closed
	g.t.Cleanup(func() {
		_ = server.Close() // a graceful shutdown would hang on a powered-off node
		serving.Wait()
	})
	direct := remote.WithTransport(&publisher{handler: handler})
	require.NoError(g.t, remote.Write(name.MustParseReference("busybox:1.37"), busyboxImage(g.t), direct))
}

// busyboxImage builds the equivalent of Docker Hub's image from Debian's busybox-static.
func busyboxImage(t *testing.T) v1.Image {
	t.Helper()
	// The package is not installed, because it would replace the busybox of the host's initramfs.
	extract := exec.CommandContext(t.Context(), "sh", "-ec", `apt-get -o APT::Sandbox::User=root download -qq busybox-static
		dpkg-deb --fsys-tarfile *.deb | tar -xO --wildcards '*/bin/busybox' >busybox
		chmod +x busybox && ./busybox --list`)
	extract.Dir, extract.Stderr = t.TempDir(), os.Stderr
	applets, err := extract.Output()
	require.NoError(t, err)
	binary, err := os.ReadFile(filepath.Join(extract.Dir, "busybox"))
	require.NoError(t, err)
	var layer bytes.Buffer
	w := tar.NewWriter(&layer)
	require.NoError(t, w.WriteHeader(&tar.Header{Name: "tmp/", Typeflag: tar.TypeDir, Mode: 0o1777}))
	require.NoError(t, w.WriteHeader(&tar.Header{Name: "bin/busybox", Mode: 0o755, Size: int64(len(binary))}))
	_, err = w.Write(binary)
	require.NoError(t, err)
	for applet := range strings.FieldsSeq(string(applets)) {
		if applet != "busybox" {
			require.NoError(t, w.WriteHeader(&tar.Header{Name: "bin/" + applet, Typeflag: tar.TypeSymlink, Linkname: "busybox"}))
		}
	}
	require.NoError(t, w.Close())
	return singleLayerImage(t, layer.Bytes(), v1.Config{
		Cmd: []string{"sh"}, Env: []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"},
	})
}

// singleLayerImage returns a container image with the files of an uncompressed tar archive.
func singleLayerImage(t testing.TB, layer []byte, config v1.Config) v1.Image {
	t.Helper()
	image, err := mutate.ConfigFile(mutate.MediaType(empty.Image, types.OCIManifestSchema1), &v1.ConfigFile{
		OS: "linux", Architecture: runtime.GOARCH, RootFS: v1.RootFS{Type: "layers"}, Config: config,
	})
	require.NoError(t, err)
	image, err = mutate.AppendLayers(image, static.NewLayer(layer, types.OCIUncompressedLayer))
	require.NoError(t, err)
	return mutate.ConfigMediaType(image, types.OCIConfigJSON)
}
