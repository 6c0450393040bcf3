package takeover

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/muster-edge/muster/deploy/netboot"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/image"
	"github.com/muster-edge/muster/upgrade/rootfs"
)

// Image is an image prepared for booting from memory.
type Image struct {
	Identity image.Identity

	binary, kernel []byte
	cmdline        string // the image's kernel arguments
	initrdPath     string // the initramfs with muster-init and the slot file
	initrdSize     int64  // bytes
	slotSize       int64  // size of the slot file
	memorySize     int64  // memory that the slot file occupies
}

// maxBinarySize limits the muster binary and the kernel, which are held in memory.
const maxBinarySize = 512 << 20

// Prepare creates the boot files of an image in dir. Like building a disk image, it requires root.
func Prepare(ctx context.Context, img upgrade.Image, dir string, progress func(image.Progress)) (i Image, err error) {
	files, err := netboot.MakeFiles(ctx, img, dir, netboot.FilesOptions{Progress: progress})
	if err != nil {
		return i, err
	}
	in := func(name string) string { return filepath.Join(files.Dir, name) }
	i = Image{Identity: files.Identity, cmdline: files.Cmdline, initrdPath: in("system")}
	if i.kernel, err = os.ReadFile(in(netboot.KernelFile)); err != nil {
		return i, err
	}
	err = upgrade.WithSlot(in(netboot.LiveFile), false, func(tree string) (err error) {
		i.binary, err = rootfs.ReadFile(tree, "usr/bin/muster", maxBinarySize)
		return err
	})
	if err == nil {
		progress(image.Progress{Step: "pack the installer"})
		err = i.pack(in(netboot.InitrdFile), in(netboot.LiveFile))
	}
	if err != nil {
		return i, fmt.Errorf("prepare the image to boot from memory: %w", err)
	}
	return i, nil
}

// pack concatenates the initrd and an archive with the slot file. Linux unpacks them in order.
func (i *Image) pack(initrd, slot string) error {
	own, err := os.ReadFile(initrd)
	if err != nil {
		return err
	}
	from, err := os.Open(slot)
	if err != nil {
		return err
	}
	defer from.Close() // read-only
	info, err := from.Stat()
	if err != nil {
		return err
	}
	to, err := os.Create(i.initrdPath)
	if err != nil {
		return err
	}
	_, err = to.Write(own)
	if err == nil {
		i.slotSize = info.Size()
		i.memorySize, err = boot.WriteLive(to, from, info.Size())
	}
	if made, e := to.Stat(); e == nil {
		i.initrdSize = made.Size()
	}
	return errors.Join(err, to.Close())
}
