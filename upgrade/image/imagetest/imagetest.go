// Package imagetest builds small images that satisfy the image contract, for tests.
package imagetest

import (
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/upgrade/image"
)

// initBinary builds a binary whose build information identifies it as muster-init.
var initBinary = sync.OnceValues(func() ([]byte, error) {
	dir, err := os.MkdirTemp("", "muster-init-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	for name, text := range map[string]string{
		"go.mod": "module example.com/os\n\ngo 1.26\n", "cmd/muster-init/main.go": "package main\n\nfunc main() {}\n",
	} {
		if err := os.MkdirAll(filepath.Join(dir, filepath.Dir(name)), 0o755); err != nil {
			return nil, err
		}
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			return nil, err
		}
	}
	build := exec.Command("go", "build", "-ldflags=-s -w", "-o", "init", "./cmd/muster-init")
	build.Dir, build.Env = dir, append(os.Environ(), "CGO_ENABLED=0", "GOFLAGS=", "GOWORK=off")
	if out, err := build.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("%w: %s", err, out)
	}
	return os.ReadFile(filepath.Join(dir, "init"))
})

// Tree returns a root file system that satisfies the contract. All of its binaries exit immediately.
func Tree(t *testing.T, version string) string {
	t.Helper()
	root := t.TempDir()
	for _, d := range []string{
		"oem", "usr/local", "proc", "sys", "dev", "run", "tmp", "var", "etc", "root", "home",
		"usr/lib/modules/6.1.0-56",
	} {
		require.NoError(t, os.MkdirAll(filepath.Join(root, d), 0o755))
	}
	exe, err := initBinary()
	require.NoError(t, err)
	kernel := make([]byte, 0x400)
	copy(kernel[0x202:], "HdrS")
	binary.LittleEndian.PutUint16(kernel[0x20e:], 0x100)
	copy(kernel[0x300:], "6.1.0-56 (somebody@somewhere) #1\x00")
	// The header of a PE executable for amd64.
	efiBinary := "MZ" + strings.Repeat("\x00", 0x3a) + "\x40\x00\x00\x00PE\x00\x00\x64\x86"
	for name, body := range map[string]string{
		"boot/vmlinuz": string(kernel), "boot/initrd": string(cpio(exe)),
		"usr/bin/muster": string(exe), "usr/lib/os-release": "IMAGE_ID=box\nIMAGE_VERSION=" + version + "\n",
		"usr/lib/modules/6.1.0-56/modules.builtin": "loop.ko ext4.ko overlay.ko tun.ko",
		"usr/lib/muster/grub/boot.img":             "x", "usr/lib/muster/grub/core.img": "x",
		"usr/lib/muster/grub/BOOTX64.EFI":                                efiBinary,
		"usr/lib/systemd/system/multi-user.target.wants/muster.service":  "x",
		"usr/lib/systemd/system/timers.target.wants/muster-health.timer": "x",
	} {
		require.NoError(t, os.MkdirAll(filepath.Join(root, filepath.Dir(name)), 0o755))
		require.NoError(t, os.WriteFile(filepath.Join(root, name), []byte(body), 0o755))
	}
	for _, name := range []string{
		"bin/sh", "bin/mount", "bin/umount", "bin/systemctl", "sbin/modprobe", "usr/sbin/mkfs.ext4",
		"usr/lib/systemd/systemd",
	} {
		require.NoError(t, os.MkdirAll(filepath.Join(root, filepath.Dir(name)), 0o755))
		require.NoError(t, os.Symlink("/usr/bin/muster", filepath.Join(root, name)))
	}
	return root
}

// cpio returns an initrd whose /init is exe.
func cpio(exe []byte) []byte {
	var b bytes.Buffer
	z := gzip.NewWriter(&b)
	at := 0
	put := func(data string) {
		n, _ := io.WriteString(z, data) // cannot fail
		at += n
	}
	for _, f := range []struct {
		name string
		body []byte
	}{{"init", exe}, {"TRAILER!!!", nil}} {
		put(fmt.Sprintf("070701%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x",
			0, 0o100755, 0, 0, 1, 0, len(f.body), 0, 0, 0, 0, len(f.name)+1, 0))
		put(f.name + "\x00")
		put(strings.Repeat("\x00", -at&3))
		put(string(f.body))
		put(strings.Repeat("\x00", -at&3))
	}
	_ = z.Close() // cannot fail
	return b.Bytes()
}

// Packed returns an OCI layout with a complete image, and the image's digest.
func Packed(t *testing.T, version string) (layout, digest string) {
	t.Helper()
	layout = t.TempDir()
	digest, err := image.Pack(t.Context(),
		image.PackOptions{Root: Tree(t, version), Out: layout, Platform: image.DefaultPlatform()})
	require.NoError(t, err)
	return layout, digest
}

// OtherPlatform returns a platform that is not this machine's.
func OtherPlatform() string {
	if runtime.GOARCH == "arm64" {
		return "linux/amd64"
	}
	return "linux/arm64"
}
