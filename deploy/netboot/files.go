package netboot

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/contract"
	"github.com/muster-edge/muster/upgrade/image"
	"github.com/muster-edge/muster/upgrade/rootfs"
)

// The boot files that machines download.
const (
	KernelFile  = "vmlinuz"
	InitrdFile  = "initrd"
	modulesFile = "modules"
	cmdlineFile = "cmdline" // not downloaded, but copied into the iPXE script
	// LiveFile is the live system. It is a slot file, like the three on a disk.
	LiveFile = "live.img"
)

// maxBootFileSize limits the kernel and the initrd, which are briefly held in memory.
const maxBootFileSize = 512 << 20

// Files is a directory with the boot files of an image.
type Files struct {
	Identity   image.Identity
	Dir        string
	HasModules bool   // there is an additional initrd with NIC drivers
	Cmdline    string // the image's kernel arguments
}

// FilesOptions configures MakeFiles.
type FilesOptions struct {
	// Modules writes an initramfs with NIC drivers from the image's rootfs, because the image's own initramfs supports
	// only disks. It may be nil.
	Modules  func(w io.Writer, tree string) error
	Progress func(image.Progress)
}

// MakeFiles creates the boot files of an image under dir, unless an earlier run did, and removes those of other images.
// Like building a disk image, it requires root. The output of an interrupted run is never reused.
func MakeFiles(ctx context.Context, img upgrade.Image, dir string, o FilesOptions) (Files, error) {
	f := Files{Identity: img.Identity(), Dir: filepath.Join(dir, img.Identity().ID), HasModules: o.Modules != nil}
	last := LiveFile
	if f.HasModules {
		last = modulesFile
	}
	if _, err := os.Stat(filepath.Join(f.Dir, last)); err != nil {
		if err := f.make(ctx, img, dir, o); err != nil {
			return Files{}, fmt.Errorf("prepare the boot files: %w", err)
		}
	}
	cmdline, err := os.ReadFile(filepath.Join(f.Dir, cmdlineFile))
	if err != nil {
		return Files{}, fmt.Errorf("read the image's kernel arguments: %w", err)
	}
	f.Cmdline = string(cmdline)
	return f, nil
}

// imageDirRE matches directories that are named after an image ID.
var imageDirRE = regexp.MustCompile(`^[0-9a-f]{64}(\.partial)?$`)

func (f Files) make(ctx context.Context, img upgrade.Image, dir string, o FilesOptions) error {
	if err := upgrade.CheckMountSupport(ctx); err != nil { // before deleting the existing images
		return err
	}
	earlier, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, entry := range earlier {
		if !imageDirRE.MatchString(entry.Name()) {
			continue // not created by MakeFiles
		}
		if err := os.RemoveAll(filepath.Join(dir, entry.Name())); err != nil {
			return err
		}
	}
	partial := f.Dir + ".partial"
	if err := os.MkdirAll(partial, 0o700); err != nil {
		return err
	}
	var copyErr error
	err = img.Pull(ctx)
	if err == nil { // the files extracted from the slot are small in comparison
		err = image.CheckSpace(dir, upgrade.SlotSize(img.Bytes()), "choose another directory with --state-dir")
	}
	if err == nil {
		err = upgrade.WriteSlot(ctx, img, filepath.Join(partial, LiveFile), upgrade.SlotOptions{
			Progress: o.Progress,
			// The rootfs is available only during the check.
			Check: func(tree, platform string) []contract.Violation {
				missing := contract.Check(tree, platform)
				if len(missing) == 0 {
					copyErr = errors.Join(copyBootFiles(tree, partial, o.Modules), copyLoaders(tree, partial, platform))
				}
				return missing
			},
		})
	}
	if err = errors.Join(err, copyErr); err != nil {
		return errors.Join(err, os.RemoveAll(partial))
	}
	return durable.Rename(partial, f.Dir)
}

func copyBootFiles(tree, to string, modules func(io.Writer, string) error) error {
	if _, err := rootfs.ReadFile(tree, "usr/lib/systemd/system/muster-netboot.service", maxMessageSize); err != nil {
		return fmt.Errorf("the image does not support PXE installation; rebuild it with a current "+
			"version of Muster: %w", err)
	}
	for from, name := range map[string]string{"boot/vmlinuz": KernelFile, "boot/initrd": InitrdFile} {
		data, err := rootfs.ReadFile(tree, from, maxBootFileSize)
		if err == nil && name == KernelFile {
			data, err = decompressKernel(data)
		}
		if err == nil {
			err = durable.WriteFile(filepath.Join(to, name), data, 0o600)
		}
		if err != nil {
			return err
		}
	}
	cmdline, err := contract.Cmdline(tree)
	if err == nil {
		err = durable.WriteFile(filepath.Join(to, cmdlineFile), []byte(cmdline), 0o600)
	}
	if err != nil || modules == nil {
		return err
	}
	return durable.Write(filepath.Join(to, modulesFile), 0o600, func(w io.Writer) error { return modules(w, tree) })
}

// copyLoaders copies the image's own iPXE, if it has one.
func copyLoaders(tree, to, platform string) error {
	for _, name := range loadersFor(platform) {
		data, err := rootfs.ReadFile(tree, strings.TrimPrefix(LoaderDir, "/")+"/"+name, maxBootFileSize)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err == nil {
			err = durable.WriteFile(filepath.Join(to, name), data, 0o600)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// decompressKernel returns the kernel in bootable form. An arm64 kernel does not decompress itself; GRUB decompresses
// it, but iPXE does not.
func decompressKernel(kernel []byte) ([]byte, error) {
	plain, err := image.Decompress(bytes.NewReader(kernel))
	if err != nil {
		return nil, err
	}
	defer plain.Close()
	return io.ReadAll(io.LimitReader(plain, maxBootFileSize))
}

// LinkFiles returns the boot files of the running system, given its rootfs and its slot file, which must stay open. It
// fills dir with symlinks and the NIC drivers. Nothing is copied, because iPXE decompresses an arm64 kernel itself.
func LinkFiles(
	id image.Identity, slot *os.File, tree, dir string, modules func(w io.Writer, tree string) error,
) (Files, error) {
	cmdline, err := contract.Cmdline(tree)
	if err == nil {
		err = os.RemoveAll(dir) // left over from a killed server
	}
	if err == nil {
		err = os.MkdirAll(dir, 0o700)
	}
	for name, path := range map[string]string{
		KernelFile: filepath.Join(tree, "boot/vmlinuz"), InitrdFile: filepath.Join(tree, "boot/initrd"),
		LiveFile: fmt.Sprintf("/proc/self/fd/%d", slot.Fd()), // an upgrade reuses the slot's path for another image
	} {
		if err == nil {
			err = os.Symlink(path, filepath.Join(dir, name))
		}
	}
	if err == nil {
		err = durable.Write(filepath.Join(dir, modulesFile), 0o600, func(w io.Writer) error { return modules(w, tree) })
	}
	if err != nil {
		return Files{}, fmt.Errorf("prepare the boot files: %w", err)
	}
	return Files{Identity: id, Dir: dir, HasModules: true, Cmdline: cmdline}, nil
}
