package os_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httputil"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/deploy/smoketest"
	"github.com/muster-edge/muster/e2e/internal/vm"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/roles/rollout"
)

// Follows docs/tutorials/appliance.md with the files of docs/examples/appliance, but without Kubernetes. It is not
// parallel, because it needs the whole host.
func TestLibvirt_ShipsAppliance(t *testing.T) {
	v := newVendor(t)
	defer v.dumpOnFailure()

	v.step("release 1")
	v.follow("cosign generate-key-pair")
	v.follow(`sed 's/^/  /' cosign.pub >>site.yaml`)
	v.follow("./build-release v1")
	v.follow("./publish-release v1")

	v.step("release 2 passes")
	v.follow(`sed -i 's/mosquitto-clients/& tcpdump/' Containerfile`)
	v.follow("./test-release stable v2", fmt.Sprint("--emulate=", v.isEmulated), "--memory=2048", "--timeout=1h")
	v.requireRunning("v2")
	download, whole := v.downloaded.Load(), v.imageSize()
	t.Logf("the site downloaded %.1f MB of release 2, which has %.0f MB", float64(download)/1e6, float64(whole)/1e6)
	assert.Positive(t, download)
	assert.Less(t, download, whole/10)
	assert.FileExists(t, v.work+"/out/logs/support.zip")
	v.follow("./publish-release v2")

	v.step("a release that moves a UID is refused")
	v.follow(`sed -i 's/--uid 500/--uid 501/' Containerfile`)
	v.follow("./build-release v3")
	refusal := v.followToFailure(api.ExitRefused, "muster --site appliance rollout start registry.example/appliance:v3 --wait")
	assert.Contains(t, refusal, "user mosquitto (500 to 501)")
	assert.Equal(t, "v2", v.requireRunning("v2").Target.Version)
	v.follow(`sed -i 's/--uid 501/--uid 500/' Containerfile`)

	v.step("a release whose check fails is rolled back")
	v.follow(`sed -i 's/--topic heartbeat/--topic heartbeet/' heartbeat`)
	v.follow("./build-release v4")
	stop := v.powerCycleOnReboot()
	halt := v.followToFailure(api.ExitFailed, "muster --site appliance rollout start registry.example/appliance:v4 --wait")
	assert.Contains(t, halt, "a heartbeat passes through the broker")
	assert.Equal(t, rollout.PhaseHalted, v.requireRunning("v2").State)
	stop()

	v.step("the site follows the signed tag")
	v.followTag()
	v.step("done")
}

// applianceBase stands for a release's image.
var applianceBase = system{"appliance", nil, cloudKernel, smoketest.AMD64, []string{"K3S_BIN=none"}}

// vendorRegistry serves the test registry to the vendor and the machines. It is also the builds' HTTP proxy, because the
// libvirt host has no uplink.
var vendorRegistry = netip.AddrPortFrom(vm.Host, registryPort+1)

// vendor is the reader of the tutorial, with a copy of the example on a libvirt host.
type vendor struct {
	*libvirtHost
	tutorial   string
	work       string // the copy
	env        []string
	isEmulated bool
	start      time.Time
	downloaded atomic.Int64 // bytes that the registry has sent to machines
}

func newVendor(t *testing.T) *vendor {
	v := &vendor{start: time.Now()}
	runCommand(t, repoRoot+"/hack/install", "buildah", "skopeo", "jq")
	pushImage(t, loadImage(t, applianceBase.image(t).layout), "muster-edge/os:v0.1.0", "v1")
	v.isEmulated = !applianceBase.hasKVM(t)
	v.libvirtHost = startLibvirtHost(t)
	v.serveRegistry()

	tutorial, err := os.ReadFile(repoRoot + "/docs/tutorials/appliance.md")
	require.NoError(t, err)
	v.tutorial, v.work = string(tutorial), filepath.Join(v.dir, "appliance")
	require.NoError(t, os.CopyFS(v.work, os.DirFS(repoRoot+"/docs/examples/appliance")))
	v.edit("Containerfile", "ghcr.io", vendorRegistry.String())
	v.edit("site.yaml", "registry.example", vendorRegistry.String())
	v.edit("site.yaml", "enabled: true", "enabled: false")
	v.edit("site.yaml", "upgrade:\n",
		"upgrade:\n  allow-insecure-registries: true\n  soak: 5s\n  tries: 1\n  health_deadline: 3m\n")

	containers := v.dir + "/.config/containers"
	require.NoError(t, os.MkdirAll(containers, 0o700))
	for name, text := range map[string]string{
		"registries.conf": fmt.Sprintf("[[registry]]\nlocation = '%s'\ninsecure = true\n", vendorRegistry),
		"storage.conf":    fmt.Sprintf("[storage]\ndriver = 'overlay'\ngraphroot = '%s/storage'\nrunroot = '%[1]s/run'\n", v.dir),
	} {
		require.NoError(t, os.WriteFile(filepath.Join(containers, name), []byte(text), 0o600))
	}
	v.env = []string{
		fmt.Sprintf("PATH=%s:%s:%s", filepath.Dir(v.binary), findCosign(t), os.Getenv("PATH")), "COSIGN_PASSWORD=",
		"CONTAINERS_STORAGE_CONF=" + containers + "/storage.conf", "BUILDAH_ISOLATION=chroot",
		"http_proxy=http://" + vendorRegistry.String(), "no_proxy=10.0.0.0/8,192.168.0.0/16",
	}
	return v
}

// findCosign returns the directory of cosign, which it builds unless it is installed.
func findCosign(t *testing.T) string {
	t.Helper()
	if path, err := exec.LookPath("cosign"); err == nil {
		return filepath.Dir(path)
	}
	dir := t.TempDir()
	runCommand(t, "env", "GOBIN="+dir, "CGO_ENABLED=0", "go", "install", "github.com/sigstore/cosign/v3/cmd/cosign@v3.0.4")
	return dir
}

func (v *vendor) serveRegistry() {
	listener, err := v.net.Listen(v.t.Context(), int(vendorRegistry.Port()))
	require.NoError(v.t, err)
	proxy := &httputil.ReverseProxy{Rewrite: func(*httputil.ProxyRequest) {}}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.IsAbs():
			proxy.ServeHTTP(w, r)
		case strings.HasPrefix(r.RemoteAddr, vm.Host.String()+":"):
			testRegistry.handler.ServeHTTP(w, r)
		default:
			testRegistry.handler.ServeHTTP(countedResponse{w, &v.downloaded}, r)
		}
	})}
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(listener) }) // returns when the server is closed
	v.t.Cleanup(func() {
		_ = server.Close() // the machines are off
		serving.Wait()
	})
}

// countedResponse adds the size of a response's body to total.
type countedResponse struct {
	http.ResponseWriter
	total *atomic.Int64
}

func (c countedResponse) Write(p []byte) (int, error) {
	n, err := c.ResponseWriter.Write(p)
	c.total.Add(int64(n))
	return n, err
}

func (v *vendor) step(name string) {
	v.t.Logf("==== %s, after %s: %s", time.Now().Format(time.TimeOnly), time.Since(v.start).Round(time.Second), name)
}

func (v *vendor) edit(file, old, replacement string) {
	v.t.Helper()
	text, err := os.ReadFile(filepath.Join(v.work, file))
	require.NoError(v.t, err)
	require.Contains(v.t, string(text), old)
	require.NoError(v.t, os.WriteFile(filepath.Join(v.work, file), bytes.ReplaceAll(text, []byte(old), []byte(replacement)), 0o600))
}

// run runs a shell command in the copy of the example, and logs and returns its output.
func (v *vendor) run(command string) (string, error) {
	command = strings.ReplaceAll(command, "registry.example", vendorRegistry.String())
	v.t.Logf("%s $ %s", time.Now().Format(time.TimeOnly), command)
	steps := &scriptSteps{vendor: v}
	defer steps.endUpgrade()
	output := io.MultiWriter(v.t.Output(), steps)
	args := append(append([]string{"env", "--chdir", v.work}, v.env...), "sh", "-c", command)
	err := v.stream(2*time.Hour, output, output, args...)
	return steps.output.String(), err
}

// follow runs a command of the tutorial, with further flags.
func (v *vendor) follow(command string, flags ...string) {
	v.t.Helper()
	require.True(v.t, strings.Contains(v.tutorial, command), "the tutorial lacks %q", command)
	_, err := v.run(strings.Join(append([]string{command}, flags...), " "))
	require.NoError(v.t, err, command)
}

// followToFailure runs a command of the tutorial that must exit with code, and returns its output.
func (v *vendor) followToFailure(code int, command string) string {
	v.t.Helper()
	require.True(v.t, strings.Contains(v.tutorial, command), "the tutorial lacks %q", command)
	output, err := v.run(command)
	var exit *exec.ExitError
	require.ErrorAs(v.t, err, &exit, command)
	assert.Equal(v.t, code, exit.ExitCode(), command)
	return output
}

// scriptSteps keeps a command's output, and calls [vendor.powerCycleOnReboot] for the step of test-release that upgrades.
// In the other steps, a machine that stops is a failure.
type scriptSteps struct {
	vendor *vendor
	output strings.Builder
	stop   func()
}

func (s *scriptSteps) Write(p []byte) (int, error) {
	s.output.Write(p)
	text := s.output.String()
	step, _, _ := strings.Cut(text[strings.LastIndex(text, "\n== ")+1:], "\n")
	switch {
	case !strings.Contains(step, " Upgrade to "):
		s.endUpgrade()
	case s.stop == nil:
		s.stop = s.vendor.powerCycleOnReboot()
	}
	return len(p), nil
}

func (s *scriptSteps) endUpgrade() {
	if s.stop != nil {
		s.stop()
		s.stop = nil
	}
}

// powerCycleOnReboot is like [libvirtSite.powerCycleOnReboot], for any number of reboots.
func (v *vendor) powerCycleOnReboot() (stop func()) {
	ctx, cancel := context.WithCancel(v.t.Context())
	var running sync.WaitGroup
	v.t.Cleanup(running.Wait)
	running.Go(func() {
		for state := "--state-running"; process.Sleep(ctx, 2*time.Second) == nil; state = "--inactive" {
			names, _ := v.try("virsh", "list", state, "--name") // the next round tries again
			for name := range strings.FieldsSeq(names) {
				_, _ = v.try("virsh", "start", name) // in the first round, it is running
				if _, err := v.try("virsh", "set-lifecycle-action", name, "reboot", "destroy", "--live"); err != nil {
					v.t.Log(err)
				}
			}
		}
	})
	return func() {
		cancel()
		running.Wait()
	}
}

// requireRunning waits until three nodes run a version, and returns the rollout.
func (v *vendor) requireRunning(version string) (status api.Rollout) {
	v.t.Helper()
	v.eventually(func() error {
		out, err := v.try(v.binary, "--site", "appliance", "rollout", "status", "-o", "json")
		if err != nil {
			return err
		}
		status = api.Rollout{}
		require.NoError(v.t, json.Unmarshal([]byte(out), &status))
		for _, m := range status.Machines {
			if m.ImageVersion != version {
				return fmt.Errorf("%s runs %q", m.Hostname, m.ImageVersion)
			}
		}
		return nil
	})
	require.Len(v.t, status.Machines, 3)
	return status
}

// imageSize returns the compressed size of the image that was built last.
func (v *vendor) imageSize() (size int64) {
	manifest, err := loadImage(v.t, v.work+"/out/converted").Manifest()
	require.NoError(v.t, err)
	for _, layer := range manifest.Layers {
		size += layer.Size
	}
	return size
}

// followTag restores upgrade.follow, which `muster deploy libvirt` has removed. The tag then replaces the failed release.
func (v *vendor) followTag() {
	config, err := os.ReadFile(filepath.Join(v.dir, "muster/libvirt/appliance/site.yaml"))
	require.NoError(v.t, err)
	config = fmt.Appendf(config, "upgrade.follow: %s/appliance:stable\n", vendorRegistry)
	require.NoError(v.t, os.WriteFile(v.work+"/customer.yaml", config, 0o600))
	_, err = v.run("muster --site appliance config apply customer.yaml --yes")
	require.NoError(v.t, err)
	_, err = v.run("muster --site appliance rollout start --wait")
	require.NoError(v.t, err)
	assert.Equal(v.t, "v2", v.requireRunning("v2").Target.Version)
}

// dumpOnFailure must be deferred, because the machines are gone when the test's clean-up runs.
func (v *vendor) dumpOnFailure() {
	if v.t.Failed() {
		_, _ = v.run(`export MUSTER_SITE=appliance; muster why; muster nodes; muster rollout status; muster logs events
			muster support --journal --out /var/log/libvirt/support.zip; cp -r out/logs /var/log/libvirt/script`) // best effort
	}
}
