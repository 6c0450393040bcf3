package os_test

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/deploy/smoketest"
	"github.com/muster-edge/muster/e2e/internal/vm"
)

const repoRoot = "../.."

// musterBinary returns the muster that builds disks and goes into the image: MUSTER_BIN if set, otherwise built from
// source. muster-init is in the same directory.
var musterBinary = sync.OnceValues(func() (string, error) {
	if override := os.Getenv("MUSTER_BIN"); override != "" {
		return override, nil
	}
	path := filepath.Join(workDir, "bin", "muster")
	for _, name := range []string{"muster", "muster-init"} {
		build := exec.Command("go", "build", "-trimpath", "-o", filepath.Join(filepath.Dir(path), name),
			repoRoot+"/cmd/"+name)
		build.Env = append(os.Environ(), "CGO_ENABLED=0")
		if out, err := build.CombinedOutput(); err != nil {
			return "", fmt.Errorf("build %s: %w: %s", name, err, out)
		}
	}
	return path, nil
})

// system describes version v1 of an image and the variants applied to it.
type system struct {
	name     string
	variants []string
	kernel   string // Debian package; defaults to that of `make os-image`, for real hardware

	arch smoketest.Arch // AMD64 if empty
	env  []string       // further variables for deploy/os/build
}

// cloudKernel is smaller, and quicker to boot.
const cloudKernel = "linux-image-cloud-amd64"

var (
	fullSystem = system{"whole", []string{"test"}, cloudKernel, smoketest.AMD64, nil}
	// bareSystem omits K3s, which is half of the image's size.
	bareSystem     = system{"bare", []string{"test", "k3s-dead"}, cloudKernel, smoketest.AMD64, nil}
	hardwareSystem = system{"hardware", []string{"test", "k3s-dead"}, "", smoketest.AMD64, nil}
	// armSystem has no K3s, because the fake K3s is built for the host's architecture.
	armSystem = system{"arm", []string{"test"}, "", smoketest.ARM64, nil}
)

// systemFor returns the system with or without K3s.
func systemFor(k3s bool) system {
	if k3s {
		return fullSystem
	}
	return bareSystem
}

// osImage is a built system.
type osImage struct {
	root   string // rootfs
	layout string // OCI layout
}

var builtImages = struct {
	sync.Mutex
	images map[string]osImage
}{images: map[string]osImage{}}

// image returns the system's image, building it on first use.
func (s system) image(t testing.TB) osImage {
	t.Helper()
	builtImages.Lock()
	defer builtImages.Unlock()
	if i, ok := builtImages.images[s.name]; ok {
		return i
	}
	muster, err := musterBinary()
	require.NoError(t, err)
	output, err := exec.Command(repoRoot+"/e2e/os/prepare", string(s.arch)).CombinedOutput()
	require.NoError(t, err, "prepare: %s", output)
	out := filepath.Join(workDir, s.name)
	args := []string{repoRoot + "/deploy/os/build"}
	for _, v := range s.variants {
		args = append(args, "--variant", v)
	}
	build := exec.Command("nice", args...)
	build.Env = append(os.Environ(), "OS_KERNEL="+s.kernel, "OS_OUT="+out, "VERSION=v1", "MUSTER_BIN="+muster)
	// No test applies a bundle. Helm would make every slot a third larger, and the host's binary does not run on arm64.
	build.Env = append(build.Env, "HELM_BIN=")
	build.Env = append(build.Env, "K3S_BIN="+cmp.Or(os.Getenv("K3S_BIN"), "fake"))
	if s.arch == smoketest.ARM64 {
		build.Env = append(build.Env, "OS_ARCH=arm64", "K3S_BIN=none", "MUSTER_BIN="+buildARM64Binaries(t, muster))
	}
	build.Env = append(build.Env, s.env...)
	build.Stderr = os.Stderr
	require.NoError(t, build.Run(), "build the image")
	if vm.ProbeKernel == "" && s.arch == smoketest.AMD64 { // set once: other systems' machines may be reading it
		vm.ProbeKernel = filepath.Join(out, "root/boot/vmlinuz")
	}
	i := osImage{root: filepath.Join(out, "root"), layout: filepath.Join(out, "layout")}
	builtImages.images[s.name] = i
	return i
}

// buildARM64Binaries builds the arm64 binaries and returns a symlink to muster, placed so that deploy/os finds them.
func buildARM64Binaries(t testing.TB, muster string) string {
	t.Helper()
	dir := filepath.Join(workDir, "bin-arm64")
	for _, name := range []string{"muster", "muster-init"} {
		build := exec.Command("go", "build", "-ldflags", "-s -w", "-o", filepath.Join(dir, "arm64", name), repoRoot+"/cmd/"+name)
		build.Env = append(os.Environ(), "CGO_ENABLED=0", "GOARCH=arm64")
		out, err := build.CombinedOutput()
		require.NoError(t, err, "build %s for arm64: %s", name, out)
	}
	muster, err := filepath.Abs(muster)
	require.NoError(t, err)
	require.NoError(t, os.Symlink(muster, filepath.Join(dir, "muster")))
	return filepath.Join(dir, "muster")
}

// newToken generates the token of a new site.
func newToken(t testing.TB) string {
	t.Helper()
	muster, err := musterBinary()
	require.NoError(t, err)
	out, err := exec.Command(muster, "token", "generate").Output()
	require.NoError(t, err)
	return strings.TrimSpace(string(out))
}

// siteConfig returns the cloud-config for all machines of a new site.
func siteConfig(t testing.TB, machines int, k3s bool) string {
	t.Helper()
	return fmt.Sprintf(`#cloud-config
upgrade.soak: 20s
p2p:
  network_token: %s
  minimum_nodes: %d
  disable_dht: true
k3s:
  enabled: %t
upgrade:
  allow-insecure-registries: true
  health_deadline: %s
users:
  - name: owner
    groups: [admin]
    passwd: owner
    ssh_authorized_keys: [ssh-ed25519 AAAA owner]
install:
  bind_mounts: [/var/lib/owner]
stages:
  initramfs:
    - files:
        - path: /etc/stage-initramfs
          permissions: 0644
          content: done
`, newToken(t), machines, k3s, healthDeadline)
}

// emulatedCmdline also gives up hardening that only a test can spare. With ASLR, QEMU 7.2 translates the shared libraries
// again for every process, which is a third of a boot's CPU time.
const emulatedCmdline = smoketest.EmulatedCmdline + " norandmaps init_on_alloc=0"

// disk builds a v1 disk with the given configuration, using `muster deploy disk`.
func (s system) disk(t testing.TB, name, config string) string {
	t.Helper()
	muster, err := musterBinary()
	require.NoError(t, err)
	image := s.image(t)
	path := filepath.Join(workDir, name+".raw")
	cmd := exec.CommandContext(t.Context(), muster, "deploy", "disk", "ocifile:"+image.layout, "--config",
		"-", "--platform", "linux/"+string(s.arch), "--size", "10G", "--cmdline", emulatedCmdline, "--out", path)
	cmd.Stdin = strings.NewReader(config)
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return path
}

// hardwareBase caches the result of building hardwareDisk's base.
var hardwareBase struct {
	sync.Mutex
	path string
}

// hardwareDisk returns a private disk with the default image, without K3s. It forms a single-node site at its first
// boot.
func hardwareDisk(t testing.TB) string {
	t.Helper()
	hardwareBase.Lock()
	defer hardwareBase.Unlock()
	if hardwareBase.path == "" {
		hardwareBase.path = hardwareSystem.disk(t, "hardware", siteConfig(t, 1, false))
	}
	return newOverlay(t, hardwareBase.path)
}

// readySnapshot is formedDisk's snapshot of the running machine.
const readySnapshot = "ready"

// startFormed returns a single-node site without K3s whose image is marked good. It resumes from a snapshot, which
// takes seconds instead of a minute.
func startFormed(t testing.TB, opts vm.Options) *machine {
	t.Helper()
	dir, err := os.MkdirTemp(workDir, "disk-")
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	opts.Disk, opts.Snapshot = filepath.Join(dir, "disk.qcow2"), readySnapshot
	require.NoError(t, vm.CopyDisk(context.Background(), formedDisk(t, bareSystem), opts.Disk))
	m := startMachine(t, opts)
	m.waitReady()
	return m
}

// diskCache caches the results of formedDisk by system name.
var diskCache = struct {
	sync.Mutex
	formed map[string]string
}{formed: map[string]string{}}

// formedDisk returns the disk of a cleanly shut down single-node site without Kubernetes, whose image is marked good.
// The machine must get its network's first MAC address, to which the identity is bound.
func formedDisk(t testing.TB, s system) string {
	t.Helper()
	diskCache.Lock()
	defer diskCache.Unlock()
	if path, ok := diskCache.formed[s.name]; ok {
		return path
	}
	name := "formed-" + s.name
	disk := newOverlay(t, s.disk(t, name, siteConfig(t, 1, false)))
	runCommand(t, "qemu-img", "resize", "-q", disk, "11G") // as if flashed to a larger disk
	m := startMachine(t, vm.Options{Name: name, Disk: disk, Arch: s.arch})
	m.waitReady()
	m.waitGood()
	if s.arch == smoketest.AMD64 { // QEMU cannot snapshot UEFI
		require.NoError(t, m.Save(t.Context(), readySnapshot))
	}
	m.powerOff()
	path := filepath.Join(workDir, name+".qcow2")
	require.NoError(t, os.Rename(m.disk, path))
	diskCache.formed[s.name] = path
	return path
}

// newOverlay returns a disk that is private to the test.
func newOverlay(t testing.TB, base string) string {
	t.Helper()
	dir, err := os.MkdirTemp(workDir, "disk-")
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	path := filepath.Join(dir, "disk.qcow2")
	require.NoError(t, vm.NewOverlay(context.Background(), base, path))
	return path
}
