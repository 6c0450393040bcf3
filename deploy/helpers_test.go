package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/internal/testcache"
	"github.com/muster-edge/muster/upgrade/image"
)

// fakeImage is an image of a few files.
type fakeImage struct {
	files    map[string]string
	unpacked func(ctx context.Context) error // called after unpacking; may be nil
	platform string                          // defaults to that of fakeID
}

var fakeID = image.Identity{ID: strings.Repeat("5e", 32), Version: `v1 "$x`, Platform: "linux/amd64"}

// builtFiles returns the files of the fake image that must be built: its boot loaders and an initrd with muster-init.
var builtFiles = sync.OnceValues(func() (map[string]string, error) { return buildFiles(os.TempDir()) })

func TestMain(m *testing.M) {
	systemtest.IsolateMounts()
	dir, err := os.MkdirTemp("", "deploy-test-")
	if err == nil {
		// Use a private directory, so that any leftovers are from this process.
		err = os.Setenv("TMPDIR", dir)
	}
	code := 1
	if err == nil {
		code = m.Run()
	}
	if err = errors.Join(err, os.RemoveAll(dir)); err != nil {
		fmt.Fprintln(os.Stderr, err)
		code = 1
	}
	os.Exit(code)
}

func buildFiles(dir string) (map[string]string, error) {
	out, err := exec.Command("sh", "-ec", `CGO_ENABLED=0 go build -o "$1/init" ../cmd/muster-init
		../upgrade/grub/mkimage "$1"
		cd "$1" && echo init | cpio -o -H newc --quiet >initrd`, "sh", dir).CombinedOutput()
	if err != nil {
		return nil, fmt.Errorf("%w: %s", err, out)
	}
	files := map[string]string{}
	for name, path := range map[string]string{
		"init": "usr/bin/muster", "initrd": "boot/initrd", "boot.img": "usr/lib/muster/grub/boot.img",
		"core.img":    "usr/lib/muster/grub/core.img",
		"BOOTX64.EFI": "usr/lib/muster/grub/BOOTX64.EFI", "cdboot.img": "usr/lib/muster/grub/cdboot.img",
		"boot_hybrid.img": "usr/lib/muster/grub/boot_hybrid.img",
	} {
		data, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			return nil, err
		}
		files[path] = string(data)
	}
	return files, nil
}

func newFakeImage(t *testing.T) *fakeImage {
	t.Helper()
	systemtest.Needs(t, "root")
	testcache.DependOn(t, "../cmd/muster-init", "../upgrade/grub/mkimage", "../upgrade/grub/embedded.cfg",
		"../upgrade/grub/modules") // the inputs of buildFiles
	f := &fakeImage{files: map[string]string{
		"boot/vmlinuz": "a kernel", "etc/os-release": "IMAGE_ID=fake\nIMAGE_VERSION=1\n", "sbin/init": "#!",
		"sbin/mkfs.ext4": "#!", "usr/lib/modules/1/modules.builtin": "loop.ko ext4.ko overlay.ko tun.ko",
	}}
	built, err := builtFiles()
	require.NoError(t, err)
	maps.Copy(f.files, built)
	for _, dir := range []string{"oem", "usr/local", "proc", "sys", "dev", "run", "tmp", "var", "root", "home"} {
		f.files[dir+"/.keep"] = ""
	}
	return f
}

func (f *fakeImage) Identity() image.Identity {
	identity := fakeID
	identity.Platform = cmp.Or(f.platform, identity.Platform)
	return identity
}

func (f *fakeImage) Pull(context.Context) error { return nil }
func (f *fakeImage) Reuse(...image.Tree)        {}
func (f *fakeImage) IsMeasured() bool           { return true }
func (f *fakeImage) Sums() image.Sums           { return nil }
func (f *fakeImage) Bytes() (n int64) {
	for _, text := range f.files {
		n += int64(len(text))
	}
	return n
}

func (f *fakeImage) Unpack(ctx context.Context, dir string, _ func(image.Progress)) error {
	for name, text := range f.files {
		path := filepath.Join(dir, name)
		if err := errors.Join(
			os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o755),
		); err != nil {
			return err
		}
	}
	if f.unpacked != nil {
		return f.unpacked(ctx)
	}
	return nil
}

func runTool(t *testing.T, name string, args ...string) string {
	t.Helper()
	out, err := exec.Command(name, args...).CombinedOutput()
	require.NoError(t, err, "%s %v: %s", name, args, out)
	return string(out)
}

// requireNoLeaks fails if the test left loop devices, mounts or partial files.
func requireNoLeaks(t *testing.T, dir string) {
	t.Helper()
	// udev may hold a device briefly while probing it.
	require.Eventually(t, func() bool {
		out, err := exec.Command("losetup", "-a").CombinedOutput()
		return err == nil && !strings.Contains(string(out), dir)
	}, 10*time.Second, 20*time.Millisecond, "a loop device is left")
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	require.NoError(t, err)
	require.NotContains(t, string(mounts), filepath.Join(os.TempDir(), "muster-deploy-"))
	require.NoError(t, filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		require.False(t, strings.HasSuffix(path, ".partial"), path)
		return err
	}))
}

// extractPartition copies a partition to a separate file.
func extractPartition(t *testing.T, disk string, p Partition) string {
	t.Helper()
	out := filepath.Join(t.TempDir(), p.Name+".img")
	used := p.Size
	if p.Name == "efi" {
		used = 16 * mib
	}
	runTool(t, "dd", "if="+disk, "of="+out, "bs=1M", "conv=sparse", "status=none",
		"skip="+strconv.FormatInt(p.Start/mib, 10), "count="+strconv.FormatInt(used/mib, 10))
	require.NoError(t, os.Truncate(out, p.Size))
	return out
}
