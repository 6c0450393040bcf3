package boot

import (
	"bytes"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
)

// firmwareDir is where the kernel looks for firmware. In an image, it is below /usr.
const firmwareDir = "lib/firmware"

// microcodeSources lists the files from which x86 kernels load microcode early in the boot, with the patterns that
// match their parts in firmwareDir (Linux, Documentation/arch/x86/microcode.rst).
var microcodeSources = []struct{ name, parts string }{
	{"kernel/x86/microcode/AuthenticAMD.bin", "amd-ucode/*.bin"},
	{"kernel/x86/microcode/GenuineIntel.bin", "intel-ucode/??-??-??*"},
}

// writeMicrocode writes the tree's microcode, if it has any. The archive must be uncompressed and the initrd's first.
func writeMicrocode(w io.Writer, root string) error {
	archive := &cpioWriter{w: w}
	for _, source := range microcodeSources {
		tree := os.DirFS(filepath.Join(root, "usr", firmwareDir))
		files, err := fs.Glob(tree, source.parts)
		if err != nil {
			return err
		}
		var parts [][]byte
		for _, file := range files {
			part, err := fs.ReadFile(tree, file)
			if err != nil {
				return err
			}
			// Intel repeats an update for each CPU that it applies to, which adds half to the size.
			if !slices.ContainsFunc(parts, func(other []byte) bool { return bytes.Equal(part, other) }) {
				parts = append(parts, part)
			}
		}
		if len(parts) > 0 {
			archive.parents(source.name)
			archive.file(source.name, 0o644, slices.Concat(parts...))
		}
	}
	if archive.offset > 0 {
		archive.finish()
	}
	return archive.err
}

// firmwareNames returns the firmware files that a module declares, as `modinfo -F firmware` does.
func firmwareNames(module []byte) []string {
	var names []string
	for _, rest := range bytes.Split(module, []byte("firmware="))[1:] {
		name, _, _ := bytes.Cut(rest, []byte{0})
		names = append(names, string(name))
	}
	return names
}

// addFirmware adds those of the named files that the tree has. It skips links that lead out of the tree. The kernel
// decompresses firmware itself.
func addFirmware(archive *cpioWriter, root string, names []string) error {
	tree, err := os.OpenRoot(root)
	if err != nil {
		return err
	}
	defer tree.Close()
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		for _, suffix := range []string{"", ".zst", ".xz"} {
			file := path.Join(firmwareDir, name+suffix)
			if info, err := tree.Stat("usr/" + file); err != nil || !info.Mode().IsRegular() {
				continue
			}
			data, err := tree.ReadFile("usr/" + file)
			if err != nil {
				return err
			}
			archive.parents(file)
			archive.file(file, 0o644, data)
		}
	}
	return nil
}

// linkImageFirmware lets the kernel find the image's firmware before the image becomes the root. Early stages can load
// drivers in a chroot, but the kernel looks in the initramfs, where it also searches the directory "updates".
func linkImageFirmware(prefix string) error {
	dir := filepath.Join(prefix, "/", firmwareDir)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	return os.Symlink(filepath.Join(prefix, sysroot, "usr", firmwareDir), filepath.Join(dir, "updates"))
}
