package site

import (
	"archive/tar"
	"bytes"
	"fmt"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/k3s/upstream"
)

const (
	// homelabServer serves the Git repository and mirrors the public registries. The switch's own address is not known
	// before the nodes boot.
	homelabServer = "172.30.255.1"
	// metalLBAddress is the first address of the guide's pool, on the lab's LAN.
	metalLBAddress = "172.30.255.240"
)

// homelab is the site of docs/guides/k3s.md, and its Git repository.
type homelab struct {
	*testSite
	// checkout is the repository's directory, on the host and in the nodes.
	checkout string
	// guide has the guide's steps by heading.
	guide map[string][]guideStep
	// localise adapts the guide's files to the lab.
	localise *strings.Replacer
}

// startHomelab forms the site, publishes the OS image v2, and provides what the guide downloads.
func startHomelab(t *testing.T) *homelab {
	t.Helper()
	fixture := runBuildScript(t, "../fixtures/homelab/build")
	h := &homelab{checkout: t.TempDir(), guide: map[string][]guideStep{}}
	for _, step := range readPage(t, "guides/k3s") {
		h.guide[step.heading] = append(h.guide[step.heading], step)
	}
	h.testSite = startSite(t, 3, homelabConfig(t), withHomelabMirror(t),
		withAddons(t), withImage(buildImage(t, "v1", nil)), withDir(h.checkout), withDir(fixture))
	h.logClusterOnFailure("gitrepositories,kustomizations", "ipaddresspools,servicel2statuses", "sites", "volumes.longhorn.io")
	registry := h.newPublisher()
	h.git("init", "--initial-branch=main")
	h.serve(registry.handler)

	metalLB, err := os.ReadFile(filepath.Join(fixture, "metallb.yaml"))
	require.NoError(t, err)
	flux := h.run("n1", "k3s", "kubectl", "kustomize", filepath.Join(fixture, "flux"))
	h.write("metallb/metallb-native.yaml", string(metalLB))
	h.write("flux/components.yaml", flux)
	registry.pushPrograms(filepath.Join(fixture, "bin"), string(metalLB), "0")
	registry.pushPrograms(filepath.Join(fixture, "bin"), flux, "65534")
	digest := registry.publish(buildImage(t, "v2", nil), "v2", map[string]string{"seq": "1"})
	h.localise = strings.NewReplacer(
		"192.168.1.", "172.30.255.",
		"https://git.example", "http://"+homelabServer,
		"https://raw.githubusercontent.com/metallb/metallb/v0.16.2/config/manifests/", "",
		"registry.example/os:v2@sha256:6aeafaca33fe…", registry.repository+":stable@"+digest,
		": 1m", ": 10s",
	)

	h.waitReady(readyTimeout)
	h.setConfig("n1", "cosign-key", registry.public)
	return h
}

// homelabConfig combines those of the guide's cloud-configs that can run in the lab.
func homelabConfig(t *testing.T) cloudConfig {
	t.Helper()
	guide, err := os.ReadFile("../../docs/guides/k3s.md")
	require.NoError(t, err)
	args := []string{"--disable=local-storage", "--disable-helm-controller"} // to save CPU time
	upgrade := map[string]any{"allow-insecure-registries": true}
	for _, subject := range []string{"max-pods", "tls-san", "site-resource", "wait_for"} {
		block := regexp.MustCompile("#cloud-config\n[^`]*" + subject + "[^`]*").Find(guide)
		require.NotNil(t, block, subject)
		var example struct {
			K3s     struct{ Args []string }
			Upgrade map[string]any
		}
		require.NoError(t, yaml.Unmarshal(block, &example))
		args = append(args, example.K3s.Args...)
		maps.Copy(upgrade, example.Upgrade)
	}
	config := haConfig(t, 3)
	config.KubeVIP = map[string]any{"eip": labVIP}
	config.K3s = map[string]any{"pod_security": "baseline", "args": args}
	config.Extra = map[string]any{"upgrade": upgrade}
	return config
}

// withHomelabMirror makes the nodes pull the add-ons' images from [homelabServer].
func withHomelabMirror(t *testing.T) siteOption {
	t.Helper()
	const mirror = `{endpoint: ["http://` + homelabServer + `"]}`
	file := filepath.Join(t.TempDir(), "registries.yaml")
	require.NoError(t, os.WriteFile(file, []byte("mirrors: {docker.io: "+mirror+", quay.io: "+mirror+"}"), 0o600))
	return func(o *siteOptions) { o.Binds = map[string]string{upstream.RegistriesFile: file} }
}

// serve runs [homelabServer] until the test ends.
func (h *homelab) serve(registry http.Handler) {
	h.t.Helper()
	h.runOnSwitch("ip", "address", "add", homelabServer+"/32", "dev", "lan0")
	listener, err := h.ListenSwitch(h.t.Context(), homelabServer+":80")
	require.NoError(h.t, err)
	routes := http.NewServeMux()
	routes.Handle("/v2/", registry)
	routes.HandleFunc("/home.git/", h.serveGit)
	server := &http.Server{Handler: routes}
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(listener) }) // returns when the server is closed
	h.t.Cleanup(func() {
		_ = server.Close() // a graceful shutdown would hang on a powered-off node
		serving.Wait()
	})
}

// serveGit answers a fetch, as in https://git-scm.com/docs/http-protocol.
func (h *homelab) serveGit(w http.ResponseWriter, r *http.Request) {
	args := []string{"upload-pack", "--stateless-rpc"}
	w.Header().Set("Content-Type", "application/x-git-upload-pack-result")
	if r.Method == http.MethodGet {
		args = append(args, "--advertise-refs")
		w.Header().Set("Content-Type", "application/x-git-upload-pack-advertisement")
		fmt.Fprint(w, "001e# service=git-upload-pack\n0000")
	}
	git := exec.CommandContext(r.Context(), "git", append(args, h.checkout)...)
	git.Stdin = r.Body
	git.Stderr = os.Stderr
	out, _ := git.Output() // Flux reports an incomplete response, and tries again
	_, _ = w.Write(out)
}

// pushPrograms pushes the images that a manifest names. Each has the program of the same name in dir, and runs it as user.
func (p *publisher) pushPrograms(dir, manifest, user string) {
	p.t.Helper()
	for _, match := range regexp.MustCompile(`(?m)^ +image: (\S+)$`).FindAllStringSubmatch(manifest, -1) {
		ref, err := name.ParseReference(match[1])
		require.NoError(p.t, err)
		program := path.Base(ref.Context().RepositoryStr())
		binary, err := os.ReadFile(filepath.Join(dir, program))
		require.NoError(p.t, err)
		var layer bytes.Buffer
		w := tar.NewWriter(&layer)
		require.NoError(p.t, w.WriteHeader(&tar.Header{Name: program, Mode: 0o755, Size: int64(len(binary))}))
		_, err = w.Write(binary)
		require.NoError(p.t, err)
		require.NoError(p.t, w.Close())
		image := singleLayerImage(p.t, layer.Bytes(), v1.Config{Entrypoint: []string{"/" + program}, User: user})
		require.NoError(p.t, remote.Write(ref, image, remote.WithTransport(p)))
	}
}

// writeFiles adds the files of some of the guide's sections to the checkout.
func (h *homelab) writeFiles(headings ...string) {
	h.t.Helper()
	for _, step := range h.steps(headings) {
		if step.path != "" {
			h.write(step.path, h.localise.Replace(step.content))
		}
	}
}

// runCommands runs the commands of some of the guide's sections on a master, and returns the last one's output.
func (h *homelab) runCommands(headings ...string) (out string) {
	h.t.Helper()
	const prelude = `cd "$0"; kubectl() { timeout 120 k3s kubectl "$@"; }; `
	for _, step := range h.steps(headings) {
		if step.command == "" {
			continue
		}
		var err error
		out, err = h.Exec(h.t.Context(), "n1", "bash", "-ec", prelude+step.command, h.checkout)
		h.t.Logf("$ %s%s", step.command, out)
		assert.NoError(h.t, err, step.command)
		assert.Empty(h.t, step.missingWords(out), "the guide shows other output for %s", step.command)
	}
	return out
}

func (h *homelab) steps(headings []string) (steps []guideStep) {
	h.t.Helper()
	for _, heading := range headings {
		require.NotEmpty(h.t, h.guide[heading], heading)
		steps = append(steps, h.guide[heading]...)
	}
	return steps
}

func (h *homelab) write(file, content string) {
	h.t.Helper()
	file = filepath.Join(h.checkout, file)
	require.NoError(h.t, os.MkdirAll(filepath.Dir(file), 0o755))
	require.NoError(h.t, os.WriteFile(file, []byte(content), 0o644))
}

func (h *homelab) commit() {
	h.t.Helper()
	h.git("add", ".")
	h.git("-c", "user.name=anna", "-c", "user.email=anna@example.org", "commit", "--no-gpg-sign", "--message=edit")
}

func (h *homelab) git(args ...string) string {
	h.t.Helper()
	return h.runOnHost("git", append([]string{"-C", h.checkout}, args...)...)
}

func (h *homelab) runOnSwitch(args ...string) string {
	h.t.Helper()
	netNS, err := h.SwitchNetNS()
	require.NoError(h.t, err)
	return h.runOnHost("nsenter", append([]string{"--net=" + netNS}, args...)...)
}

func (h *homelab) runOnHost(program string, args ...string) string {
	h.t.Helper()
	out, err := exec.CommandContext(h.t.Context(), program, args...).CombinedOutput()
	require.NoError(h.t, err, "%s", out)
	return strings.TrimSpace(string(out))
}
