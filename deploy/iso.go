package deploy

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"

	"github.com/diskfs/go-diskfs/backend/file"
	"github.com/diskfs/go-diskfs/filesystem/fat16"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/contract"
	"github.com/muster-edge/muster/upgrade/grub"
	"github.com/muster-edge/muster/upgrade/image"
)

var (
	// ErrNoXorriso means that xorriso, which writes the ISO, is not installed.
	ErrNoXorriso = errors.New("xorriso is not installed")
	// ErrNoISOLoader means that an image predates ISO support and boots only from a disk.
	ErrNoISOLoader = errors.New("the image's GRUB cannot boot from a CD or USB drive")
)

// ISO builds installation media: a hybrid ISO that boots from a CD or a USB drive, with BIOS or UEFI (UEFI only on
// arm64). It runs the image itself as the live system (docs/reference/os.md, "Live system"). Out contains the
// configuration for the installed machines, so only its owner can read it. ISO requires root and xorriso, and cleans up
// like Disk.
func ISO(ctx context.Context, o DiskOptions) (Result, error) {
	if _, err := exec.LookPath("xorriso"); err != nil {
		return Result{}, fmt.Errorf("create ISO %s: %w", o.Out, ErrNoXorriso)
	}
	return withImage(ctx, o.Image, o.Bundle, o.Options, func(img upgrade.Image, b bundleFile) (Result, error) {
		o.bundle = b
		return makeISO(ctx, o, img, nil)
	})
}

func makeISO(ctx context.Context, o DiskOptions, img upgrade.Image, step func(string)) (r Result, err error) {
	err = img.Pull(ctx)
	if err == nil {
		err = writeAtomically(o.Out, 2*(upgrade.SlotSize(img.Bytes())+o.bundle.size+isoESPSize), func(file string) error {
			source := sourceFromImage(img, o.bundle)
			w := isoWriter{&writer{disk: file, source: source, config: o.Config, extraCmdline: o.ExtraCmdline}}
			w.setCallbacks(step, o.Progress)
			if err := w.write(ctx); err != nil {
				return err
			}
			info, err := os.Stat(file)
			if err == nil {
				r = Result{Identity: img.Identity(), Bundle: o.bundle.version, Size: info.Size()}
			}
			return err
		})
	}
	if err != nil {
		err = fmt.Errorf("create ISO %s: %w", o.Out, err)
	}
	return r, err
}

// isoWriter builds an ISO. It stages the file tree and the boot loaders next to the output file.
type isoWriter struct{ *writer }

func (w isoWriter) path(name string) string { return filepath.Join(filepath.Dir(w.disk), name) }

func (w isoWriter) write(ctx context.Context) error {
	slot := w.path("tree/" + upgrade.SlotFile(upgrade.Live))
	for _, dir := range []string{filepath.Dir(slot), w.path("tree/oem")} {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}
	}
	if err := w.fillOEM(w.path("tree/oem")); err != nil {
		return err
	}
	if err := w.source.write(ctx, w.writer, slot); err != nil {
		return err
	}
	if err := upgrade.WithSlot(slot, false, w.installLoaders); err != nil {
		return err
	}
	if err := w.writeBundle(ctx, w.path("tree")); err != nil {
		return err
	}
	w.progress(image.Progress{Step: "medium"})
	// This follows grub-mkrescue. -R preserves owners and modes. BIOS boots cd.img from a CD; from a USB drive it boots
	// hybrid.img, which loads cd.img. UEFI boots the esp file system: through El Torito on a CD, and as a partition on
	// a USB drive, where some firmware supports nothing else.
	var usb, cd []string
	if contract.HasBIOS(w.source.identity.Platform) {
		usb = []string{"--grub2-mbr", w.path("hybrid.img"), "--mbr-force-bootable"}
		cd = []string{
			"-b", "grub2/cd.img", "-no-emul-boot", "-boot-load-size", "4", "-boot-info-table", "--grub2-boot-info",
			"-eltorito-alt-boot",
		}
	}
	err := process.Run(ctx, "xorriso", slices.Concat(
		[]string{"-as", "mkisofs", "-quiet", "-R", "-iso-level", "3", "-V", upgrade.LabelLive, "-partition_offset", "16"},
		usb, []string{"-append_partition", "2", "0xef", w.path("esp"), "-appended_part_as_gpt", "-c", "grub2/boot.cat"},
		cd, []string{"-e", "--interval:appended_partition_2:all::", "-no-emul-boot", "-o", w.disk, w.path("tree")},
	)...)
	if err == nil {
		err = os.Chmod(w.disk, 0o600)
	}
	if err == nil {
		err = durable.Sync(w.disk)
	}
	if err != nil {
		return fmt.Errorf("write the ISO: %w", err)
	}
	w.step("medium")
	return nil
}

// installLoaders extracts GRUB from the image and stages it, with its menu, for the ISO.
func (w isoWriter) installLoaders(tree string) error {
	l, err := upgrade.ReadLoaders(tree, w.source.identity.Platform)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNoISOLoader, err)
	}
	l.EFI["/"+grub.ConfigFile] = grub.MediumConfig()
	// When it starts from a CD, GRUB reads its files from the ISO's own file system instead of the ESP.
	err = errors.Join(l.EFI.WriteTree(w.path("tree")), makeISOESP(w.path("esp"), l.EFI))
	if err != nil || l.Core == nil { // the platform has no BIOS
		return err
	}
	cd, cdErr := upgrade.ReadLoader(tree, "cdboot.img")
	usb, stickErr := upgrade.ReadLoader(tree, "boot_hybrid.img")
	if err := errors.Join(cdErr, stickErr); err != nil {
		return fmt.Errorf("%w: %w", ErrNoISOLoader, err)
	}
	return errors.Join(
		os.WriteFile(w.path("tree/grub2/cd.img"), slices.Concat(cd, l.Core), 0o644),
		os.WriteFile(w.path("hybrid.img"), usb, 0o644),
	)
}

// isoESPSize is in bytes. El Torito stores the size as a 16-bit count of 512-byte sectors, so it must be below 32 MiB,
// which is too small for FAT32.
const isoESPSize = 16 * mib

func makeISOESP(path string, files grub.Files) error {
	if err := createSparseFile(path, isoESPSize); err != nil {
		return err
	}
	return updateFile(path, func(f *os.File) error {
		fs, err := fat16.Create(file.New(f, false), isoESPSize, 0, sectorSize, "MUSTER_EFI", true)
		if err != nil {
			return err
		}
		return files.Create(fs)
	})
}
