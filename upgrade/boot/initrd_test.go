package boot

import (
	"bytes"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
)

// newTree returns an image tree with a few kernel modules.
func newTree(t *testing.T) string {
	t.Helper()
	root := t.TempDir()
	dir := filepath.Join(root, "usr/lib/modules/6.1.0-test")
	putFiles(t, dir, map[string]string{
		"kernel/a/virtio.ko": "v", "kernel/a/virtio_ring.ko": "vr", "kernel/a/virtio_blk.ko": "vb",
		"kernel/crc32c-intel.ko": "crc", "kernel/fs/ext4.ko": "e", "kernel/net/virtio_net.ko": "vn",
		"modules.dep": "kernel/a/virtio.ko: kernel/a/virtio_ring.ko\nkernel/a/virtio_ring.ko:\n" +
			"kernel/a/virtio_blk.ko: kernel/a/virtio.ko kernel/a/virtio_ring.ko\nkernel/crc32c-intel.ko:\nkernel/fs/ext4.ko:\n" +
			"kernel/net/virtio_net.ko: kernel/a/virtio.ko kernel/a/virtio_ring.ko\n",
		"modules.softdep": "# comment\nsoftdep ext4 pre: crc32c_intel post: x\n",
	})
	require.NoError(t, os.WriteFile(filepath.Join(root, "muster-init"), []byte("\x7fELF program"), 0o755))
	return root
}

func putFiles(t *testing.T, dir string, files map[string]string) {
	t.Helper()
	for name, content := range files {
		require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o755))
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(content), 0o644))
	}
}

func writeInitrd(t *testing.T, root string, modules []string) []byte {
	t.Helper()
	putFiles(t, root, map[string]string{addedModulesFile: "# comment\n" + strings.Join(modules, "\n")})
	var b bytes.Buffer
	require.NoError(t, WriteInitrd(&b, InitrdOptions{Init: filepath.Join(root, "muster-init"), Root: root}))
	return b.Bytes()
}

func TestWriteInitrd_IsReadableByCPIO(t *testing.T) {
	tree, dir := newTree(t), t.TempDir()
	unpack(t, writeInitrd(t, tree, nil), dir)
	list, err := os.ReadFile(dir + "/modules.list")
	require.NoError(t, err)
	require.Equal(t, []string{
		"/modules/virtio_ring.ko", "/modules/virtio.ko", "/modules/virtio_blk.ko", "/modules/crc32c-intel.ko",
		"/modules/ext4.ko",
	}, strings.Fields(string(list)))
	executable, err := os.ReadFile(dir + "/init")
	require.NoError(t, err)
	require.Equal(t, "\x7fELF program", string(executable))
	for _, m := range kernelMounts {
		require.DirExists(t, dir+m)
	}
	info, err := os.Stat(dir + "/dev/console")
	require.NoError(t, err)
	require.NotZero(t, info.Mode()&os.ModeCharDevice)

	// Linux unpacks one initrd over the other.
	var network bytes.Buffer
	require.NoError(t, WriteNetworkInitrd(&network, tree))
	unpack(t, network.Bytes(), dir)
	list, err = os.ReadFile(dir + networkList)
	require.NoError(t, err)
	require.Equal(t, []string{"/modules/virtio_ring.ko", "/modules/virtio.ko", "/modules/virtio_net.ko"},
		strings.Fields(string(list)))
	require.FileExists(t, dir+"/modules/virtio_net.ko")
	require.FileExists(t, dir+modulesList)
}

func unpack(t *testing.T, initrd []byte, dir string) {
	t.Helper()
	systemtest.Needs(t, "cpio")
	r, err := zstd.NewReader(bytes.NewReader(initrd))
	require.NoError(t, err)
	defer r.Close()
	cmd := exec.Command("cpio", "-id", "--quiet")
	cmd.Dir, cmd.Stdin = dir, r
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, string(out))
}

func TestWriteInitrd_IncludesModulesThatImageAdds(t *testing.T) {
	root, dir := newTree(t), t.TempDir()
	putFiles(t, root, map[string]string{"usr/lib/modules/6.1.0-test/modules.builtin": "kernel/ata/pata-old.ko\n"})
	unpack(t, writeInitrd(t, root, []string{"virtio-net", "pata_old"}), dir)
	list, err := os.ReadFile(dir + modulesList)
	require.NoError(t, err)
	require.Subset(t, strings.Fields(string(list)), []string{"/modules/virtio_net.ko", "/modules/ext4.ko"})

	putFiles(t, root, map[string]string{addedModulesFile: "virtio_net misspelt"})
	err = WriteInitrd(io.Discard, InitrdOptions{Init: filepath.Join(root, "muster-init"), Root: root})
	require.ErrorContains(t, err, "misspelt")
}

func TestWriteInitrd_IsReproducible(t *testing.T) {
	root := newTree(t)
	require.Equal(t, writeInitrd(t, root, nil), writeInitrd(t, root, nil))
}

// Debian 13, Ubuntu 24.04, Fedora and Arch compress them.
func TestWriteInitrd_DecompressesModules(t *testing.T) {
	systemtest.Needs(t, "xz")
	for _, compress := range [][]string{{"xz", "--check=crc32"}, {"zstd", "-q", "--rm"}, {"gzip"}} {
		root := newTree(t)
		plain := writeInitrd(t, root, nil)
		modules := filepath.Join(root, "usr/lib/modules/6.1.0-test")
		files, err := filepath.Glob(modules + "/kernel/*/*.ko")
		require.NoError(t, err)
		more, err := filepath.Glob(modules + "/kernel/*.ko")
		require.NoError(t, err)
		out, err := exec.Command(compress[0], append(compress[1:], append(files, more...)...)...).CombinedOutput()
		require.NoError(t, err, "%s", out)
		suffix := map[string]string{"xz": ".ko.xz", "zstd": ".ko.zst", "gzip": ".ko.gz"}[compress[0]]
		dep, err := os.ReadFile(modules + "/modules.dep")
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(modules+"/modules.dep",
			bytes.ReplaceAll(dep, []byte(".ko"), []byte(suffix)), 0o644))
		require.Equal(t, plain, writeInitrd(t, root, nil), compress[0])
	}
}

func TestWriteInitrd_RejectsUnbootableInput(t *testing.T) {
	root := newTree(t)
	modules := filepath.Join(root, "usr/lib/modules")
	options := InitrdOptions{Init: filepath.Join(root, "muster-init"), Root: root}

	script := filepath.Join(root, "script")
	require.NoError(t, os.WriteFile(script, []byte("#!/bin/sh\n"), 0o755))
	require.ErrorContains(t, WriteInitrd(io.Discard, InitrdOptions{Init: script, Root: root}), "is not an ELF binary")

	dep := filepath.Join(modules, "6.1.0-test/modules.dep")
	packed := filepath.Join(modules, "6.1.0-test/kernel/fs/ext4.ko")
	for _, kind := range []string{"xz", "zst", "gz", "lzma"} {
		require.NoError(t, os.WriteFile(dep, []byte("kernel/fs/ext4.ko."+kind+":\n"), 0o644))
		require.NoError(t, os.WriteFile(packed+"."+kind, []byte("none of them"), 0o644))
		require.ErrorContains(t, WriteInitrd(io.Discard, options), "ext4.ko."+kind)
	}

	require.NoError(t, os.Remove(dep))
	require.ErrorContains(t, WriteInitrd(io.Discard, options), "generate it with `depmod -b ROOTFS 6.1.0-test`")

	require.NoError(t, os.Mkdir(filepath.Join(modules, "6.1.0-other"), 0o755))
	require.ErrorIs(t, WriteInitrd(io.Discard, options), ErrNoKernel)
}
