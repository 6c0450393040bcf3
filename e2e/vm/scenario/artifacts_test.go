package scenario

import (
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
	"github.com/muster-edge/muster/e2e/vm"
)

// repoRoot is the repository.
const repoRoot = "../../.."

// musterBinary is the muster that makes disks and that is in the image, with muster-init beside it: MUSTER_BIN, else
// what the source says.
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

// system is what version v1 of an image consists of: the image as the variants change it.
type system struct {
	name     string
	variants []string
	kernel   string // Debian's package; that of `make os-image`, for real machines, if empty

	arch smoketest.Arch // AMD64 if empty
}

// cloudKernel is smaller, and quicker to boot.
const cloudKernel = "linux-image-cloud-amd64"

var (
	fullSystem = system{"whole", []string{"test"}, cloudKernel, smoketest.AMD64}
	// bareSystem is without K3s, which is half of all bytes, for machines that do not run it.
	bareSystem     = system{"bare", []string{"test", "k3s-dead"}, cloudKernel, smoketest.AMD64}
	hardwareSystem = system{"hardware", []string{"test", "k3s-dead"}, "", smoketest.AMD64}
	// armSystem has no K3s: the stand-in is for this machine's processor.
	armSystem = system{"arm", []string{"test"}, "", smoketest.ARM64}
)

// systemFor is what a machine needs.
func systemFor(k3s bool) system {
	if k3s {
		return fullSystem
	}
	return bareSystem
}

// osImage is a system as it was built.
type osImage struct {
	root   string // its tree
	layout string // the OCI layout of it
}

var builtImages = struct {
	sync.Mutex
	images map[string]osImage
}{images: map[string]osImage{}}

// image returns what was built, and builds it the first time.
func (s system) image(t testing.TB) osImage {
	t.Helper()
	builtImages.Lock()
	defer builtImages.Unlock()
	if i, ok := builtImages.images[s.name]; ok {
		return i
	}
	muster, err := musterBinary()
	require.NoError(t, err)
	output, err := exec.Command(repoRoot+"/e2e/vm/prepare", string(s.arch)).CombinedOutput()
	require.NoError(t, err, "prepare: %s", output)
	out := filepath.Join(workDir, s.name)
	args := []string{repoRoot + "/deploy/os/build"}
	for _, v := range s.variants {
		args = append(args, "--variant", v)
	}
	build := exec.Command("nice", args...)
	build.Env = append(os.Environ(), "OS_KERNEL="+s.kernel, "OS_OUT="+out, "VERSION=v1", "MUSTER_BIN="+muster)
	if s.arch == smoketest.ARM64 {
		build.Env = append(build.Env, "OS_ARCH=arm64", "K3S_BIN=", "MUSTER_BIN="+buildARM64Binaries(t, muster))
	}
	build.Stderr = os.Stderr
	require.NoError(t, build.Run(), "build the image")
	if vm.ProbeKernel == "" && s.arch == smoketest.AMD64 { // machines of another system may be reading it
		vm.ProbeKernel = filepath.Join(out, "root/boot/vmlinuz")
	}
	i := osImage{root: filepath.Join(out, "root"), layout: filepath.Join(out, "layout")}
	builtImages.images[s.name] = i
	return i
}

// buildARM64Binaries returns a link to muster that has the one for arm64 where deploy/os looks for it.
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

// newToken is a site of its own.
func newToken(t testing.TB) string {
	t.Helper()
	muster, err := musterBinary()
	require.NoError(t, err)
	out, err := exec.Command(muster, "token", "generate").Output()
	require.NoError(t, err)
	return strings.TrimSpace(string(out))
}

// siteConfig is the cloud-config of all of a site's machines.
func siteConfig(t testing.TB, machines int, k3s bool) string {
	t.Helper()
	return fmt.Sprintf(`#cloud-config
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
  - name: keeper
    groups: [admin]
    passwd: keeper
    ssh_authorized_keys: [ssh-ed25519 AAAA keeper]
install:
  bind_mounts: [/var/lib/keeper]
stages:
  initramfs:
    - files:
        - path: /etc/stage-initramfs
          permissions: 0644
          content: done
`, newToken(t), machines, k3s, healthDeadline)
}

const emulatedCmdline = smoketest.EmulatedCmdline

// disk makes the disk of version v1 with a configuration, as a user does.
func (s system) disk(t testing.TB, name, config string) string {
	t.Helper()
	muster, err := musterBinary()
	require.NoError(t, err)
	image := s.image(t)
	path := filepath.Join(workDir, name+".raw")
	cmd := exec.CommandContext(t.Context(), muster, "deploy", "disk", "--image", "ocifile:"+image.layout, "--config",
		"-", "--platform", "linux/"+string(s.arch), "--size", "6G", "--cmdline", emulatedCmdline, "--out", path)
	cmd.Stdin = strings.NewReader(config)
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return path
}

// readySnapshot is the snapshot in the formedDisk: the machine as it ran before it was powered off.
const readySnapshot = "ready"

// startFormed is a bare machine that has booted, is a site of its own and proved its image good. It goes on where such a one
// was saved, which takes seconds where a boot takes a minute.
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

// The diskCache that many tests start from are made once, by the name of their system.
var diskCache = struct {
	sync.Mutex
	formed map[string]string
}{formed: map[string]string{}}

// formedDisk is that of a machine without Kubernetes that has booted once, is a site of its own, proved its image good
// and was powered off. Its machine must have the first MAC address of its network: the identity is bound to it.
func formedDisk(t testing.TB, s system) string {
	t.Helper()
	diskCache.Lock()
	defer diskCache.Unlock()
	if path, ok := diskCache.formed[s.name]; ok {
		return path
	}
	name := "formed-" + s.name
	disk := newOverlay(t, s.disk(t, name, siteConfig(t, 1, false)))
	runCommand(t, "qemu-img", "resize", "-q", disk, "7G") // as a disk image is written to a larger disk
	m := startMachine(t, vm.Options{Name: name, Disk: disk, Arch: s.arch})
	m.waitReady()
	m.waitGood()
	if s.arch == smoketest.AMD64 { // QEMU saves no UEFI
		require.NoError(t, m.Save(t.Context(), readySnapshot))
	}
	m.powerOff()
	path := filepath.Join(workDir, name+".qcow2")
	require.NoError(t, os.Rename(m.disk, path))
	diskCache.formed[s.name] = path
	return path
}

// newOverlay is a disk for one test.
func newOverlay(t testing.TB, base string) string {
	t.Helper()
	dir, err := os.MkdirTemp(workDir, "disk-")
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	path := filepath.Join(dir, "disk.qcow2")
	require.NoError(t, vm.NewOverlay(context.Background(), base, path))
	return path
}
