package netboot

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade/image"
)

// treeImage is an image backed by a directory.
type treeImage struct {
	tree, id string
	unpacked int
}

func (i *treeImage) Identity() image.Identity {
	return image.Identity{ID: strings.Repeat(i.id, 32), Version: "v1", Platform: "linux/amd64"}
}
func (i *treeImage) Pull(context.Context) error { return nil }
func (i *treeImage) Reuse(...image.Tree)        {}
func (i *treeImage) IsMeasured() bool           { return true }
func (i *treeImage) Sums() image.Sums           { return nil }
func (i *treeImage) Bytes() int64               { return 64 << 20 }
func (i *treeImage) Unpack(ctx context.Context, dir string, _ func(image.Progress)) error {
	i.unpacked++
	return exec.CommandContext(ctx, "cp", "-a", i.tree+"/.", dir).Run()
}

// newTree creates a minimal valid rootfs.
func newTree(t *testing.T) string {
	t.Helper()
	systemtest.Needs(t, "GRUB")
	tree := t.TempDir()
	out, err := exec.CommandContext(t.Context(), "sh", "-ec", `
		out=$1; CGO_ENABLED=0 go build -o "$out/init" ../../cmd/muster-init; cd "$out"
		mkdir -p boot etc usr/bin usr/sbin usr/lib/muster/grub usr/lib/modules/1 usr/lib/systemd/system \
			oem usr/local proc sys dev run tmp var root home
		echo init | cpio -o -H newc --quiet >boot/initrd; mv init usr/bin/muster; ln -s usr/sbin sbin
		echo "a kernel" | gzip >boot/vmlinuz; printf 'IMAGE_ID=fake\nIMAGE_VERSION=1\n' >etc/os-release
		echo loop.ko ext4.ko overlay.ko tun.ko >usr/lib/modules/1/modules.builtin
		printf 'MZ%58s@\0\0\0PE\0\0d\206' '' >usr/lib/muster/grub/BOOTX64.EFI # as much as says that it is for amd64
		for file in usr/lib/muster/grub/boot.img usr/lib/muster/grub/core.img \
			usr/sbin/init usr/sbin/mkfs.ext4 usr/lib/systemd/system/muster-netboot.service; do echo x >$file; chmod +x $file; done`, "sh", tree).CombinedOutput()
	require.NoError(t, err, "%s", out)
	return tree
}

func TestMakeFiles_ReusesExistingFiles(t *testing.T) {
	dir, img := t.TempDir(), &treeImage{tree: newTree(t), id: "5e"}
	require.NoError(t, os.WriteFile(img.tree+"/usr/lib/muster/cmdline", []byte("pcie_aspm=off\n"), 0o600))
	mine := filepath.Join(dir, "mine")
	require.NoError(t, os.WriteFile(mine, nil, 0o600))
	o := FilesOptions{Modules: func(io.Writer, string) error { return errors.New("cut off") }}
	_, err := MakeFiles(t.Context(), img, dir, o)
	require.ErrorContains(t, err, "cut off")

	o.Modules = func(w io.Writer, tree string) error {
		_, err := os.Stat(filepath.Join(tree, "usr/lib/modules/1"))
		_, written := io.WriteString(w, "the modules")
		return errors.Join(err, written)
	}
	for range 2 {
		f, err := MakeFiles(t.Context(), img, dir, o)
		require.NoError(t, err)
		for name, want := range map[string]string{KernelFile: "a kernel\n", modulesFile: "the modules"} {
			text, err := os.ReadFile(filepath.Join(f.Dir, name))
			require.NoError(t, err)
			require.Equal(t, want, string(text))
		}
		require.FileExists(t, filepath.Join(f.Dir, LiveFile))
		require.Equal(t, "pcie_aspm=off", f.Cmdline)
	}
	require.Equal(t, 2, img.unpacked)

	next := &treeImage{tree: img.tree, id: "6f"}
	f, err := MakeFiles(t.Context(), next, dir, FilesOptions{})
	require.NoError(t, err)
	left, err := filepath.Glob(dir + "/*")
	require.NoError(t, err)
	require.ElementsMatch(t, []string{mine, f.Dir}, left, "only the latest image is kept")
}

func TestReadLoaders_PrefersImageOverHost(t *testing.T) {
	fx, img := t.TempDir(), &treeImage{tree: newTree(t), id: "5e"}
	write := func(dir, text string, names ...string) {
		require.NoError(t, os.MkdirAll(dir, 0o755))
		for _, name := range names {
			require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
		}
	}
	loaded := func() string {
		f, err := MakeFiles(t.Context(), img, t.TempDir(), FilesOptions{})
		require.NoError(t, err)
		all, err := ReadLoaders(f.Identity.Platform, f.Dir, fx)
		if err != nil {
			require.ErrorIs(t, err, fs.ErrNotExist)
			return "nothing"
		}
		require.Len(t, all, 2)
		return string(all[uefiLoader])
	}
	write(img.tree+LoaderDir, "the image's", biosLoader)
	require.Equal(t, "nothing", loaded())
	write(fx, "the laptop's", biosLoader, uefiLoader)
	require.Equal(t, "the laptop's", loaded(), "the image has only a BIOS loader")
	write(img.tree+LoaderDir, "the image's", uefiLoader)
	require.Equal(t, "the image's", loaded())
}

func TestLinkFiles_ServesRunningSystemAcrossUpgrade(t *testing.T) {
	dir, tree := t.TempDir(), t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(tree, "boot"), 0o755))
	active := filepath.Join(dir, "active.img")
	for path, text := range map[string]string{
		filepath.Join(tree, "boot/vmlinuz"): "a kernel", filepath.Join(tree, "boot/initrd"): "an initrd",
		active: "what runs", active + ".new": "what comes next",
	} {
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	}
	slot, err := os.Open(active)
	require.NoError(t, err)
	defer slot.Close()
	modules := func(w io.Writer, _ string) error { _, err := io.WriteString(w, "the modules"); return err }
	s := testServer(t, 1)
	for range 2 { // the first server was killed
		s.Files, err = LinkFiles(s.Files.Identity, slot, tree, filepath.Join(dir, "served"), modules)
		require.NoError(t, err)
	}
	require.NoError(t, os.Rename(active+".new", active), "an upgrade")
	at := startHTTP(t, s) + strings.TrimPrefix(s.fileURL(testMAC(0), ""), s.baseURL())
	for name, want := range map[string]string{
		KernelFile: "a kernel", InitrdFile: "an initrd", modulesFile: "the modules", LiveFile: "what runs",
	} {
		code, body := get(t, at+name, "")
		require.Equal(t, http.StatusOK, code, name)
		require.Equal(t, want, body)
	}
}

func TestLockDir_AllowsOneServer(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "netboot")
	unlock, err := LockDir(dir)
	require.NoError(t, err)
	_, err = LockDir(dir)
	require.ErrorIs(t, err, ErrDirLocked)
	unlock()
	unlock, err = LockDir(dir)
	require.NoError(t, err)
	unlock()
}
