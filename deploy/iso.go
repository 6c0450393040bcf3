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
	// ErrNoXorriso says that the program is missing that writes the medium.
	ErrNoXorriso = errors.New("xorriso is not installed")
	// ErrNoMediumLoader says that an image was built before Muster made media: it starts from disks alone.
	ErrNoMediumLoader = errors.New("the GRUB in the image starts from no CD and no stick")
)

// ISO makes a medium to install from: the image of a CD, which also starts from a stick that it was written to, by BIOS
// and by UEFI; for arm64 by UEFI. What runs from it is the image itself (docs/OS.md, "A system to install from"). The
// configuration is what the machines get that are installed from it, so only Out's owner can read Out. ISO needs root and
// xorriso; what it leaves is as with Disk.
func ISO(ctx context.Context, o DiskOptions) (Result, error) {
	if _, err := exec.LookPath("xorriso"); err != nil {
		return Result{}, fmt.Errorf("make medium %s: %w", o.Out, ErrNoXorriso)
	}
	return withImage(ctx, o.Image, o.Options, func(img upgrade.Image) (Result, error) {
		return makeISO(ctx, o, img, nil)
	})
}

func makeISO(ctx context.Context, o DiskOptions, img upgrade.Image, step func(string)) (r Result, err error) {
	err = img.Pull(ctx)
	if err == nil {
		err = aside(o.Out, 2*upgrade.SlotSize(img.Bytes())+2*mediumESP, func(file string) error {
			m := medium{&writer{disk: file, system: unpacked(img), config: o.Config, extra: o.Extra}}
			m.tell(step, o.Progress)
			if err := m.write(ctx); err != nil {
				return err
			}
			info, err := os.Stat(file)
			if err == nil {
				r = Result{Identity: img.Identity(), Size: info.Size()}
			}
			return err
		})
	}
	if err != nil {
		err = fmt.Errorf("make medium %s: %w", o.Out, err)
	}
	return r, err
}

// medium makes a medium beside what it is made of: its files in tree, and what starts it.
type medium struct{ *writer }

func (m medium) in(name string) string { return filepath.Join(filepath.Dir(m.disk), name) }

func (m medium) write(ctx context.Context) error {
	slot := m.in("tree/" + upgrade.SlotFile(upgrade.Live))
	for _, dir := range []string{filepath.Dir(slot), m.in("tree/oem")} {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}
	}
	if err := m.fillOEM(m.in("tree/oem")); err != nil {
		return err
	}
	if err := m.system.write(ctx, m.writer, slot); err != nil {
		return err
	}
	if err := upgrade.WithSlot(slot, false, m.loaders); err != nil {
		return err
	}
	m.progress(image.Progress{Step: "medium"})
	// The recipe of grub-mkrescue. -R keeps owners and modes. A BIOS starts cd.img from a CD, and from a stick
	// hybrid.img, which loads cd.img. UEFI starts the file system esp: as El Torito has it from a CD, and from a stick
	// as a partition, for some firmware looks for nothing else there.
	var stick, cd []string
	if contract.HasBIOS(m.system.identity.Platform) {
		stick = []string{"--grub2-mbr", m.in("hybrid.img"), "--mbr-force-bootable"}
		cd = []string{
			"-b", "grub2/cd.img", "-no-emul-boot", "-boot-load-size", "4", "-boot-info-table", "--grub2-boot-info",
			"-eltorito-alt-boot",
		}
	}
	err := process.Run(ctx, "xorriso", slices.Concat(
		[]string{"-as", "mkisofs", "-quiet", "-R", "-iso-level", "3", "-V", upgrade.LabelLive, "-partition_offset", "16"},
		stick, []string{"-append_partition", "2", "0xef", m.in("esp"), "-appended_part_as_gpt", "-c", "grub2/boot.cat"},
		cd, []string{"-e", "--interval:appended_partition_2:all::", "-no-emul-boot", "-o", m.disk, m.in("tree")},
	)...)
	if err == nil {
		err = os.Chmod(m.disk, 0o600)
	}
	if err == nil {
		err = durable.Sync(m.disk)
	}
	if err != nil {
		return fmt.Errorf("write the medium: %w", err)
	}
	m.step("medium")
	return nil
}

// loaders takes GRUB out of the image and puts it, with its menu, to where the medium is started from.
func (m medium) loaders(tree string) error {
	l, err := upgrade.ReadLoaders(tree, m.system.identity.Platform)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNoMediumLoader, err)
	}
	l.EFI["/"+grub.ConfigFile] = grub.MediumConfig()
	menu := m.in("tree/" + grub.ConfigFile)
	if err := os.Mkdir(filepath.Dir(menu), 0o755); err != nil {
		return err
	}
	err = errors.Join(os.WriteFile(menu, grub.MediumConfig(), 0o644), makeMediumESP(m.in("esp"), l.EFI))
	if err != nil || l.Core == nil { // for machines without a BIOS
		return err
	}
	cd, cdErr := upgrade.ReadLoader(tree, "cdboot.img")
	stick, stickErr := upgrade.ReadLoader(tree, "boot_hybrid.img")
	if err := errors.Join(cdErr, stickErr); err != nil {
		return fmt.Errorf("%w: %w", ErrNoMediumLoader, err)
	}
	return errors.Join(
		os.WriteFile(m.in("tree/grub2/cd.img"), slices.Concat(cd, l.Core), 0o644),
		os.WriteFile(m.in("hybrid.img"), stick, 0o644),
	)
}

// mediumESP in bytes: El Torito counts half KiB in 16 bits, so it must be less than 32 MiB, and no FAT32 is.
const mediumESP = 16 * mib

func makeMediumESP(path string, files grub.Files) error {
	if err := sparseFile(path, mediumESP); err != nil {
		return err
	}
	return change(path, func(f *os.File) error {
		fs, err := fat16.Create(file.New(f, false), mediumESP, 0, sectorSize, "MUSTER_EFI", true)
		if err != nil {
			return err
		}
		return files.Create(fs)
	})
}
