package deploy

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/contract"
	"github.com/muster-edge/muster/upgrade/grub"
	"github.com/muster-edge/muster/upgrade/image"
)

// Firmware is a boot firmware type.
type Firmware string

// The firmware types that a disk can support.
const (
	FirmwareBIOS Firmware = "bios"
	FirmwareUEFI Firmware = "uefi"
	FirmwareBoth Firmware = "both"
)

// ErrFirmware means that a firmware type is unknown, or is not available on the image's platform.
var ErrFirmware = errors.New("invalid firmware")

// ParseFirmware parses bios, uefi or both.
func ParseFirmware(s string) (Firmware, error) {
	switch f := Firmware(s); f {
	case FirmwareBIOS, FirmwareUEFI, FirmwareBoth:
		return f, nil
	}
	return "", fmt.Errorf("%w %q: use bios, uefi or both", ErrFirmware, s)
}

// ForPlatform narrows f to the firmware that exists on an image's platform.
func (f Firmware) ForPlatform(platform string) (Firmware, error) {
	switch {
	case contract.HasBIOS(platform):
		return f, nil
	case f == FirmwareBIOS:
		return "", fmt.Errorf("%w: the image is for %s, which has no BIOS; use uefi", ErrFirmware, platform)
	}
	return FirmwareUEFI, nil
}

// bootFirmware narrows want to the firmware that can boot the disk. BIOS cannot read 4096-byte sectors, so for such a
// disk FirmwareBoth is accepted only if this machine booted with UEFI.
func (d Device) bootFirmware(want Firmware) (Firmware, error) {
	if d.SectorSize <= sectorSize {
		return want, nil
	}
	if want == FirmwareUEFI || (want == FirmwareBoth && bootedWithUEFI()) {
		return FirmwareUEFI, nil
	}
	return "", fmt.Errorf("%w: %s has %d-byte sectors, which BIOS cannot boot from; switch the firmware from BIOS "+
		"(\"legacy\", \"CSM\") to UEFI and try again", ErrNotADisk, d.Path, d.SectorSize)
}

// writer writes the disk layout of docs/reference/os.md to a file or device.
type writer struct {
	disk         string
	size         int64
	parts        []Partition
	source       slotSource
	oem          string // a live system's /oem, copied to COS_OEM; optional
	config       []byte
	extraCmdline string
	firmware     Firmware
	oemFiles     func() map[string][]byte // additional files for COS_OEM, by path; may be nil
	step         func(string)
	progress     func(image.Progress)
}

// Files in COS_OEM.
const (
	configFile  = "90_custom.yaml" // the machine's cloud-config
	grubEnvFile = "grubenv"
)

// write writes the disk that r describes. step is called after each step is synced to disk. step and progress may be
// nil.
func (w *writer) write(ctx context.Context, r Result, step func(string), progress func(image.Progress)) error {
	w.size, w.parts = r.Size, r.Partitions
	w.setCallbacks(step, progress)
	err := w.update("clear the partition table", func(f *os.File) error { return wipeSignatures(f, w.size) })
	if err != nil {
		return err
	}
	w.step("forgotten")
	var l upgrade.Loaders
	first := make([]byte, sectorSize)
	steps := []struct {
		name string
		do   func() error
	}{
		{"slots", func() (err error) { l, err = w.writeSlots(ctx); return err }},
		{"persistent", func() error { return makeFilesystem(ctx, w.disk, w.parts[partPersistent], nil) }},
		{"esp", func() error { return makeESP(w.disk, w.parts[partEFI], l.EFI) }},
		// This runs after all slow steps, so that the installation log includes them.
		{"oem", func() error { return makeFilesystem(ctx, w.disk, w.parts[partOEM], w.fillOEM) }},
		{"table", func() error { return w.writeTable(l, first) }},
		{"boot sector", func() error {
			return w.update("write the first sector", func(f *os.File) error { return writeSync(f, first, 0) })
		}},
	}
	for _, s := range steps {
		if err := ctx.Err(); err != nil {
			return err
		}
		w.progress(image.Progress{Step: s.name})
		if err := s.do(); err != nil {
			return err
		}
		w.step(s.name)
	}
	return nil
}

// setCallbacks sets the step and progress callbacks, which may be nil.
func (w *writer) setCallbacks(step func(string), progress func(image.Progress)) {
	w.step = step
	if step == nil {
		w.step = func(string) {}
	}
	w.progress = progress
	if progress == nil {
		w.progress = func(image.Progress) {}
	}
}

func (w *writer) fillOEM(dir string) error {
	if w.oem != "" {
		if err := copyOEM(w.oem, dir); err != nil {
			return fmt.Errorf("copy the configuration: %w", err)
		}
	}
	if w.config != nil {
		if err := os.WriteFile(filepath.Join(dir, configFile), w.config, 0o600); err != nil {
			return fmt.Errorf("write cloud-config: %w", err)
		}
	}
	if err := os.Mkdir(filepath.Join(dir, "muster"), 0o700); err != nil {
		return err
	}
	if w.oemFiles != nil {
		for name, text := range w.oemFiles() {
			if err := os.WriteFile(filepath.Join(dir, name), text, 0o600); err != nil {
				return fmt.Errorf("write %s: %w", name, err)
			}
		}
	}
	return grub.CreateEnv(filepath.Join(dir, grubEnvFile), grub.Env{ExtraCmdline: w.extraCmdline})
}

// copyOEM copies the user's files from a live system's /oem. They keep their paths, so that a config drive or stage
// that writes a file again replaces it, and nothing applies twice. The muster directory and the GRUB environment are
// specific to the live system, and are skipped.
func copyOEM(from, to string) error {
	return filepath.WalkDir(from, func(path string, e fs.DirEntry, err error) error {
		if err != nil || path == from {
			return err
		}
		name, err := filepath.Rel(from, path)
		if err != nil {
			return err
		}
		info, err := e.Info()
		switch target := filepath.Join(to, name); {
		case err != nil:
			return err
		case e.IsDir() && (name == "muster" || name == "lost+found"):
			return fs.SkipDir
		case e.IsDir():
			return os.Mkdir(target, info.Mode().Perm())
		case name == grubEnvFile || !info.Mode().IsRegular():
			return nil
		default:
			data, err := os.ReadFile(path)
			if err == nil {
				err = os.WriteFile(target, data, info.Mode().Perm())
			}
			return err
		}
	})
}

// writeSlots writes the active slot and copies it to passive and recovery.
func (w *writer) writeSlots(ctx context.Context) (l upgrade.Loaders, err error) {
	state, recovery := w.parts[partState], w.parts[partRecovery]
	err = makeFilesystem(ctx, w.disk, state, func(dir string) error {
		active := filepath.Join(dir, upgrade.SlotFile(upgrade.Active))
		if err := upgrade.WriteScript(dir); err != nil {
			return err
		}
		if err := w.source.write(ctx, w, active); err != nil {
			return err
		}
		if l, err = w.readLoaders(active); err != nil {
			return err
		}
		if err := w.copySlot(ctx, upgrade.Passive, active, dir); err != nil {
			return err
		}
		w.step("copy passive")
		if err := w.writeBundle(ctx, dir); err != nil {
			return err
		}
		return makeFilesystem(ctx, w.disk, recovery, func(dir string) error {
			if err := upgrade.WriteScript(dir); err != nil {
				return err
			}
			return w.copySlot(ctx, upgrade.Recovery, active, dir)
		})
	})
	return l, err
}

// readLoaders reads the boot loaders for the disk's firmware from the slot.
func (w *writer) readLoaders(slot string) (l upgrade.Loaders, err error) {
	err = upgrade.WithSlot(slot, false, func(tree string) (err error) {
		l, err = upgrade.ReadLoaders(tree, w.source.identity.Platform)
		return err
	})
	if err != nil {
		return l, fmt.Errorf("the image has no boot loader: %w", err)
	}
	switch w.firmware {
	case FirmwareUEFI:
		l.Boot, l.Core = nil, nil
	case FirmwareBIOS:
		l.EFI = nil
	}
	return l, nil
}

// writeTable writes the partition tables and the boot loader, except for the disk's first sector, which it stores in
// first. BIOS needs the boot code in that sector, and UEFI, GRUB and the kernel need its protective MBR entry. Sector
// writes are atomic, so writing it makes the whole disk bootable at once.
func (w *writer) writeTable(l upgrade.Loaders, first []byte) error {
	return w.update("write the partition table", func(f *os.File) error {
		disk := firstSectorOverlay{f, first}
		if err := partitionTable(w.parts, sectorSizeOf(f)).Write(disk, w.size); err != nil || l.Boot == nil {
			return err
		}
		p := w.parts[partBIOS]
		return grub.InstallBIOS(disk, l.Boot, l.Core, uint64(p.Start/sectorSize), uint64(p.Size/sectorSize))
	})
}

// firstSectorOverlay is a disk whose first sector is in memory.
type firstSectorOverlay struct {
	*os.File
	first []byte
}

func (d firstSectorOverlay) ReadAt(p []byte, at int64) (int, error) {
	if at < sectorSize {
		return copy(p, d.first[at:]), nil
	}
	return d.File.ReadAt(p, at)
}

func (d firstSectorOverlay) WriteAt(p []byte, at int64) (int, error) {
	if at < sectorSize {
		return copy(d.first[at:], p), nil
	}
	return d.File.WriteAt(p, at)
}

// update calls updateFile on the disk, and prefixes errors with what.
func (w *writer) update(what string, do func(*os.File) error) error {
	if err := updateFile(w.disk, do); err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	return nil
}
