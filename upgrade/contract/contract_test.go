package contract

import (
	"bytes"
	"compress/gzip"
	"debug/pe"
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade/image"
)

var builtInit []byte

// buildInit returns a Go binary whose build information has the path of muster-init.
func buildInit(t testing.TB) []byte {
	t.Helper()
	if builtInit != nil {
		return builtInit
	}
	dir := t.TempDir()
	require.NoError(t, os.MkdirAll(filepath.Join(dir, "cmd/muster-init"), 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "go.mod"), []byte("module example.com/os\n\ngo 1.26\n"), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "cmd/muster-init/main.go"),
		[]byte("package main\n\nfunc main() {}\n"), 0o600))
	build := exec.Command("go", "build", "-ldflags=-s -w", "-o", "init", "./cmd/muster-init")
	build.Dir, build.Env = dir, append(os.Environ(), "CGO_ENABLED=0", "GOARCH=amd64", "GOFLAGS=", "GOWORK=off")
	out, err := build.CombinedOutput()
	require.NoError(t, err, string(out))
	builtInit, err = os.ReadFile(filepath.Join(dir, "init"))
	require.NoError(t, err)
	return builtInit
}

func cpio(files ...file) []byte {
	var b bytes.Buffer
	for _, f := range append(files, file{name: cpioTrailer}) {
		fmt.Fprintf(&b, "%s%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x", cpioMagic,
			0, 0o100755, 0, 0, 1, 0, len(f.body), 0, 0, 0, 0, len(f.name)+1, 0)
		b.WriteString(f.name + "\x00")
		b.Write(make([]byte, pad(int64(b.Len()))))
		b.WriteString(f.body)
		b.Write(make([]byte, pad(int64(b.Len()))))
	}
	return b.Bytes()
}

// fakeKernel returns the header of an x86 kernel with the given version.
func fakeKernel(version string) []byte {
	b := make([]byte, 0x400)
	copy(b[0x202:], "HdrS")
	binary.LittleEndian.PutUint16(b[0x20e:], 0x100)
	copy(b[0x300:], version+" (somebody@somewhere) #1\x00")
	return b
}

// packedKernel returns a kernel with the compressed payload exe, which is valid only if it is an ELF binary.
func packedKernel(t testing.TB, version, exe string) []byte {
	var packed bytes.Buffer
	w := lz4.NewWriter(&packed)
	require.NoError(t, w.Apply(lz4.LegacyOption(true)))
	_, err := w.Write([]byte(exe))
	require.NoError(t, err)
	require.NoError(t, w.Close())
	packed.Write([]byte{0, 0, 0, 0}) // the uncompressed size
	b := fakeKernel(version)
	b[0x1f1] = 1
	binary.LittleEndian.PutUint32(b[0x24c:], uint32(packed.Len()))
	return append(b, packed.Bytes()...)
}

func TestCheckKernelPayload_SupportsAllCompressions(t *testing.T) {
	exe := []byte("\x7fELF" + strings.Repeat("code", 10000))
	var zipped bytes.Buffer
	z := gzip.NewWriter(&zipped)
	_, err := z.Write(exe)
	require.NoError(t, err)
	require.NoError(t, z.Close())
	s, err := zstd.NewWriter(nil)
	require.NoError(t, err)
	// printf '\177ELF%10000d' 0 | xz --check=crc32 --x86 --lzma2=dict=32MiB, which is how the kernel's build packs it
	xzed, err := os.ReadFile("testdata/kernel.xz")
	require.NoError(t, err)
	with := func(packed []byte) io.ReaderAt {
		b := fakeKernel("6.1.0-56")
		b[0x1f1] = 1
		binary.LittleEndian.PutUint32(b[0x24c:], uint32(len(packed)))
		return bytes.NewReader(append(b, packed...))
	}
	require.NoError(t, checkKernelPayload(with([]byte("whatever this is"))))
	for name, packed := range map[string][]byte{
		"gzip": zipped.Bytes(), "zstd": append(s.EncodeAll(exe, nil), 0, 0, 0, 0), "xz": append(xzed, 0, 0, 0, 0),
	} {
		require.NoError(t, checkKernelPayload(with(packed)), name)
		packed[len(packed)/2] ^= 1
		require.Error(t, checkKernelPayload(with(packed)), "%s, damaged", name)
	}
}

func elfHeader(machine byte) []byte {
	h := append([]byte("\x7fELF\x02\x01\x01"), make([]byte, 57)...)
	h[18] = machine
	return h
}

const (
	amd64 = 62
	arm64 = 183
)

// completeTree returns a tree that satisfies the contract.
func completeTree(t testing.TB, exe []byte) string {
	t.Helper()
	root := t.TempDir()
	for _, d := range append(requiredDirs, "usr/lib/modules/6.1.0-56") {
		require.NoError(t, os.MkdirAll(filepath.Join(root, d), 0o755))
	}
	z, err := zstd.NewWriter(nil)
	require.NoError(t, err)
	initrd := append(cpio(file{name: "kernel/microcode", body: "x"}), make([]byte, 512)...)
	initrd = z.EncodeAll(cpio(file{name: "lib/x.ko", body: "module"}, file{name: "init", body: string(exe)}),
		initrd)
	for name, body := range map[string]string{
		"boot/vmlinuz": string(packedKernel(t, "6.1.0-56", "\x7fELF"+strings.Repeat("code", 1000))),
		"boot/initrd":  string(initrd), "usr/lib/systemd/systemd": "x",
		"usr/bin/muster": string(elfHeader(amd64)), "usr/lib/os-release": "IMAGE_ID=box\nIMAGE_VERSION='v7'\n",
		"usr/lib/muster/grub/boot.img": "x", "usr/lib/muster/grub/core.img": "x",
		"usr/lib/muster/grub/BOOTX64.EFI": fakeEFIBinary(pe.IMAGE_FILE_MACHINE_AMD64), "usr/sbin/mkfs.ext4": "x",
		"bin/sh": "x", "bin/mount": "x", "bin/umount": "x", "bin/systemctl": "x", "usr/sbin/modprobe": "x",
		"usr/lib/modules/6.1.0-56/modules.builtin":                       strings.Join(testModules, ".ko\n") + ".ko\n",
		"usr/lib/systemd/system/multi-user.target.wants/muster.service":  "x",
		"usr/lib/systemd/system/timers.target.wants/muster-health.timer": "x",
	} {
		path := filepath.Join(root, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		require.NoError(t, os.WriteFile(path, []byte(body), 0o755))
	}
	// As in real distributions, the links are absolute and resolve only inside the tree.
	require.NoError(t, os.Symlink("/usr/lib/os-release", filepath.Join(root, "etc/os-release")))
	require.NoError(t, os.Symlink("/usr/sbin", filepath.Join(root, "sbin")))
	return root
}

const (
	kernelHint = "; " + runAdopt
	initrdHint = "; to rebuild it, " + runAdopt
	isOther    = "is built for linux/arm64, expected linux/amd64; replace it, or check with --platform linux/arm64"
	isOurs     = "is built for linux/amd64, expected linux/arm64; replace it, or check with --platform linux/amd64"
	k3sHint    = "; use the binary of a K3s release"
	noModules  = "is missing, so /boot/vmlinuz has no modules; install one kernel, and " + runAdopt
)

func TestContractCheck_ReportsEachViolation(t *testing.T) {
	systemtest.Needs(t, "root")
	exe := buildInit(t)
	require.Empty(t, Check(completeTree(t, exe), "linux/amd64"))
	write := func(name string, data []byte) func(*testing.T, string) {
		return func(t *testing.T, root string) {
			path := filepath.Join(root, name)
			require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
			require.NoError(t, os.RemoveAll(path))
			require.NoError(t, os.WriteFile(path, data, 0o755))
		}
	}
	gone := func(name string) func(*testing.T, string) {
		return func(t *testing.T, root string) { require.NoError(t, os.RemoveAll(filepath.Join(root, name))) }
	}
	for name, c := range map[string]struct {
		spoil func(*testing.T, string)
		want  Violation
	}{
		"kernel": {gone("boot/vmlinuz"), Violation{"/boot/vmlinuz", "is missing" + kernelHint}},
		"kernel as a link": {func(t *testing.T, root string) {
			require.NoError(t, os.Rename(root+"/boot/vmlinuz", root+"/boot/k"))
			require.NoError(t, os.Symlink("k", root+"/boot/vmlinuz"))
		}, Violation{"/boot/vmlinuz", "must be a regular file, not a symlink" + kernelHint}},
		"empty kernel": {write("boot/vmlinuz", nil), Violation{"/boot/vmlinuz", "is empty" + kernelHint}},
		"damaged kernel": {
			write("boot/vmlinuz", packedKernel(t, "6.1.0-56", strings.Repeat("nonsense", 1000))),
			Violation{"/boot/vmlinuz", "is damaged: its payload cannot be decompressed; reinstall the kernel package"},
		},
		"truncated kernel": {
			write("boot/vmlinuz", packedKernel(t, "6.1.0-56", "\x7fELF"+strings.Repeat("code", 10000))[:1100]),
			Violation{"/boot/vmlinuz", "is damaged: its payload cannot be decompressed; reinstall the kernel package"},
		},
		"another kernel": {write("boot/vmlinuz", fakeKernel("6.9.9")), Violation{
			"/usr/lib/modules/6.9.9",
			noModules,
		}},
		"Rocky's kernel": {func(t *testing.T, root string) {
			require.NoError(t, os.Rename(root+"/boot/vmlinuz", root+"/usr/lib/modules/6.1.0-56/vmlinuz"))
		}, Violation{"/boot/vmlinuz", "is missing" + kernelHint}},
		"openSUSE's kernel": {func(t *testing.T, root string) {
			require.NoError(t, os.Rename(root+"/boot/vmlinuz", root+"/usr/lib/modules/6.1.0-56/vmlinuz"))
			require.NoError(t, os.Symlink("../usr/lib/modules/6.1.0-56/vmlinuz", root+"/boot/vmlinuz-6.1.0-56"))
			require.NoError(t, os.Symlink("vmlinuz-6.1.0-56", root+"/boot/vmlinuz"))
		}, Violation{"/boot/vmlinuz", "must be a regular file, not a symlink" + kernelHint}},
		"directory replaces a symlink": {func(t *testing.T, root string) {
			write("usr/lib64/ld-linux-x86-64.so.2", nil)(t, root)
			write("lib64/libtool.so", nil)(t, root)
		}, Violation{
			"/lib64", "is a directory instead of a symlink to usr/lib64, so /lib64/ld-linux-x86-64.so.2 is missing; " +
				"in the rootfs, run `cp -a lib64/. usr/lib64/ && rm -r lib64 && ln -s usr/lib64 lib64`",
		}},
		"modules":    {gone("usr/lib/modules"), Violation{"/usr/lib/modules/6.1.0-56", noModules}},
		"initrd":     {gone("boot/initrd"), Violation{"/boot/initrd", "is missing" + kernelHint}},
		"no archive": {write("boot/initrd", []byte("hello")), Violation{"/boot/initrd", "is not a cpio archive" + initrdHint}},
		"no /init":   {write("boot/initrd", cpio(file{name: "x"})), Violation{"/boot/initrd", "contains no /init" + initrdHint}},
		"script as /init": {
			write("boot/initrd", cpio(file{name: "init", body: "#!/bin/sh"})),
			Violation{"/boot/initrd", "contains an /init that is not an ELF binary" + initrdHint},
		},
		"another /init": {
			write("boot/initrd", cpio(file{name: "./init", body: string(elfHeader(amd64))})),
			Violation{"/boot/initrd", "contains an /init that is not muster-init" + initrdHint},
		},
		"unsupported xz checksum": {
			write("boot/initrd", append([]byte("\xfd7zXZ\x00\x00\x04"), make([]byte, 64)...)),
			Violation{"/boot/initrd", "uses a checksum type that Linux does not support; compress it with `xz --check=crc32`" + initrdHint},
		},
		"truncated initrd": {
			write("boot/initrd", cpio(file{name: "init", body: "12345"})[:113]),
			Violation{"/boot/initrd", "is a truncated cpio archive" + initrdHint},
		},
		"PID 1": {
			gone("usr/lib/systemd"), Violation{"/usr/lib/systemd/systemd", "is missing (required as PID 1; install systemd); also tried /sbin/init"},
		},
		"muster": {gone("usr/bin/muster"), Violation{
			"/usr/bin/muster", "is missing; run `/usr/lib/muster/adopt ROOTFS VERSION` from a Muster OS image to install Muster and move the kernel into place",
		}},
		"muster as script": {
			write("usr/bin/muster", bytes.Repeat([]byte("#!/bin/sh\n"), 10)),
			Violation{"/usr/bin/muster", "is not an ELF binary"},
		},
		"foreign muster": {
			write("usr/bin/muster", elfHeader(arm64)),
			Violation{"/usr/bin/muster", isOther},
		},
		"muster not executable": {
			func(t *testing.T, root string) { require.NoError(t, os.Chmod(root+"/usr/bin/muster", 0o644)) },
			Violation{"/usr/bin/muster", "is not executable"},
		},
		"os-release": {
			gone("usr/lib/os-release"),
			Violation{"/etc/os-release", "is missing (required for IMAGE_ID and IMAGE_VERSION); also tried /usr/lib/os-release; install the base files"},
		},
		"no version": {
			write("usr/lib/os-release", []byte("IMAGE_ID=box\n")),
			Violation{"/etc/os-release", "IMAGE_VERSION is not set; " + runAdopt},
		},
		"boot loader": {
			gone("usr/lib/muster/grub/BOOTX64.EFI"), Violation{"/usr/lib/muster/grub/BOOTX64.EFI", "is missing; " + restoreLoader},
		},
		"directory":                   {gone("oem"), Violation{"/oem", "is missing; create the directory"}},
		"file instead of a directory": {write("home", []byte("x")), Violation{"/home", "is not a directory; create the directory"}},
		"mkfs": {
			gone("usr/sbin/mkfs.ext4"),
			Violation{"/sbin/mkfs.ext4", "is missing (required to create file systems; install e2fsprogs); also tried /usr/sbin/mkfs.ext4"},
		},
		"a slot's files": {
			write("usr/lib/muster/image/image.json", nil),
			Violation{"/usr/lib/muster/image", "must not exist: Muster creates it when it writes a slot; delete it"},
		},
		"muster in local": {
			write("usr/local/bin/muster", nil),
			Violation{"/usr/local/bin/muster", "must not exist: the /usr/local mount hides it; move it to /usr/bin"},
		},
		"agent disabled": {
			gone("usr/lib/systemd/system/multi-user.target.wants"),
			Violation{"/usr/lib/systemd/system/muster.service", "is missing or not enabled; " + runAdopt},
		},
	} {
		t.Run(name, func(t *testing.T) {
			root := completeTree(t, exe)
			c.spoil(t, root)
			require.Equal(t, []Violation{c.want}, Check(root, "linux/amd64"))
		})
	}
	require.Greater(t, len(Check(t.TempDir(), image.DefaultPlatform())), 15)
	require.Equal(t, "/", Check("/nowhere", "linux/"+runtime.GOARCH)[0].Path)
}

// fakeEFIBinary returns the header of a UEFI executable for the given architecture.
func fakeEFIBinary(machine uint16) string {
	b := make([]byte, 0x80)
	copy(b, "MZ")
	b[0x3c] = 0x40
	copy(b[0x40:], "PE")
	binary.LittleEndian.PutUint16(b[0x44:], machine)
	return string(b)
}

func TestContractCheck_RejectsWrongArchitecture(t *testing.T) {
	systemtest.Needs(t, "root")
	root := completeTree(t, buildInit(t))
	writeFile(t, root, "boot/vmlinuz", string(gzipped(t, []byte(fakeEFIBinary(pe.IMAGE_FILE_MACHINE_ARM64)+
		strings.Repeat("code", 1<<19)+"Linux version %s Linux version 6.1.0-56 (somebody@somewhere)"))))
	writeFile(t, root, "usr/lib/muster/grub/BOOTX64.EFI", fakeEFIBinary(pe.IMAGE_FILE_MACHINE_ARM64))
	writeFile(t, root, "usr/bin/k3s", string(elfHeader(arm64)))
	require.Equal(t, []Violation{
		{"/boot/vmlinuz", isOther},
		{"/usr/bin/k3s", isOther + k3sHint},
		{"/usr/lib/muster/grub/BOOTX64.EFI", isOther},
	}, Check(root, "linux/amd64"))

	// arm64 machines have no BIOS.
	for _, name := range []string{"boot.img", "core.img", "BOOTX64.EFI"} {
		require.NoError(t, os.Remove(filepath.Join(root, loaderDir, name)))
	}
	require.Equal(t, []Violation{
		{"/boot/initrd", "contains an /init that " + isOurs + initrdHint},
		{"/usr/bin/muster", isOurs},
		{"/usr/lib/muster/grub/BOOTAA64.EFI", "is missing; " + restoreLoader},
	}, Check(root, "linux/arm64"))

	writeFile(t, root, "usr/lib/muster/grub/BOOTAA64.EFI", fakeEFIBinary(pe.IMAGE_FILE_MACHINE_ARM64))
	require.NoError(t, os.Rename(root+"/usr/lib/modules/6.1.0-56", root+"/usr/lib/modules/6.1.0-57"))
	require.Equal(t, "/usr/lib/modules/6.1.0-56", Check(root, "linux/arm64")[0].Path, "the version is read from the kernel")

	kernel, err := os.ReadFile(root + "/boot/vmlinuz")
	require.NoError(t, err)
	require.ErrorContains(t, checkKernelPayload(bytes.NewReader(kernel[:len(kernel)/2])), "cannot be decompressed")
}

// Linux would boot with a truncated initrd (projectbluefin/server#65).
func TestFindInit_RejectsOversizedInitrd(t *testing.T) {
	fat := file{name: "usr/lib/modules/vmlinux", body: strings.Repeat("x", 2<<20)}
	init := file{name: "init", body: "x"}
	for _, files := range [][]file{{init, fat}, {fat, init}} {
		_, err := findInit(bytes.NewReader(gzipped(t, cpio(files...))), 1<<20)
		require.ErrorContains(t, err, "more than 1 MiB, too much for a machine with 2 MiB")
		_, err = findInit(bytes.NewReader(gzipped(t, cpio(files...))), 3<<20)
		require.NoError(t, err)
	}
}

func FuzzInitrd(f *testing.F) {
	f.Add(cpio(file{name: "init", body: "x"}))
	f.Add(gzipped(f, cpio(file{name: "a"}, file{name: "init", body: "x"})))
	f.Fuzz(func(t *testing.T, data []byte) {
		exe, err := findInit(bytes.NewReader(data), maxInitrdSize)
		require.True(t, err != nil || len(exe) <= maxInitSize)
	})
}
