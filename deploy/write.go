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

// Firmware is what starts the machine.
type Firmware string

// What a disk can be started by.
const (
	FirmwareBIOS Firmware = "bios"
	FirmwareUEFI Firmware = "uefi"
	FirmwareBoth Firmware = "both"
)

// ErrFirmware says that there is no such firmware, or that the machines of an image have another one.
var ErrFirmware = errors.New("wrong firmware")

// ParseFirmware reads bios, uefi or both.
func ParseFirmware(s string) (Firmware, error) {
	switch f := Firmware(s); f {
	case FirmwareBIOS, FirmwareUEFI, FirmwareBoth:
		return f, nil
	}
	return "", fmt.Errorf("%w %q: use bios, uefi or both", ErrFirmware, s)
}

// ForPlatform returns what can start machines of an image's platform, of the firmware that is wanted.
func (f Firmware) ForPlatform(platform string) (Firmware, error) {
	switch {
	case contract.HasBIOS(platform):
		return f, nil
	case f == FirmwareBIOS:
		return "", fmt.Errorf("%w: the image is for %s, whose machines have no BIOS: use uefi", ErrFirmware, platform)
	}
	return FirmwareUEFI, nil
}

// bootFirmware returns what can start a disk, of the firmware that is wanted. A BIOS reads no sectors of 4096 bytes,
// and a disk that could start by both starts in the way that this machine did.
func (d Device) bootFirmware(want Firmware) (Firmware, error) {
	if d.SectorSize <= sectorSize {
		return want, nil
	}
	_, err := os.Stat("/sys/firmware/efi")
	if want == FirmwareUEFI || (want == FirmwareBoth && err == nil) {
		return FirmwareUEFI, nil
	}
	return "", fmt.Errorf("%w: %s has sectors of %d bytes, and no BIOS starts from such a disk: switch the machine from BIOS "+
		"(\"legacy\", \"CSM\") to UEFI in the settings of its firmware, and start this anew", ErrNotADisk, d.Path, d.SectorSize)
}

// writer makes the disk of docs/OS.md on a file or device.
type writer struct {
	disk         string
	size         int64
	parts        []Partition
	source       slotSource
	oem          string // a live system's /oem, which COS_OEM begins as a copy of; empty: none
	preservedDir string // a folder that COS_PERSISTENT begins as a copy of; empty, or not there: none
	config       []byte
	extraCmdline string
	firmware     Firmware
	oemFiles     func() map[string][]byte // more files for COS_OEM, by path; nil: none
	step         func(string)
	progress     func(image.Progress)
}

// Files in COS_OEM.
const (
	configFile  = "90_custom.yaml" // the machine's cloud-config
	grubEnvFile = "grubenv"
)

// write makes the disk that r describes. step is told each step that is done and on the disk; it and progress may be nil.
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
		{"persistent", func() error { return makeFilesystem(ctx, w.disk, w.parts[partPersistent], nil, w.preserveOptions()...) }},
		{"esp", func() error { return makeESP(w.disk, w.parts[partEFI], l.EFI) }},
		// After all that takes long, for the log.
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

// setCallbacks sets who is told of steps and progress; nil: nobody.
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

// preserveOptions are mkfs's options for what a machine keeps. A file system that was mounted would count as somebody's
// data.
func (w *writer) preserveOptions() []string {
	if _, err := os.Stat(w.preservedDir); err != nil {
		return nil
	}
	return []string{"-d", w.preservedDir}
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

// copyOEM copies what somebody put into /oem of a live system, each file to its own place: a medium or a stage that
// writes a file there again replaces it, and nothing counts twice. The folder muster and the boot environment are about
// the system that they lie in.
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

// writeSlots makes active, and passive and recovery as copies of it.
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
		return makeFilesystem(ctx, w.disk, recovery, func(dir string) error {
			if err := upgrade.WriteScript(dir); err != nil {
				return err
			}
			return w.copySlot(ctx, upgrade.Recovery, active, dir)
		})
	})
	return l, err
}

// readLoaders reads the boot loader out of the slot, as far as the disk needs it.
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

// writeTable writes partition tables and boot loader, but for the first sector of the disk, which it returns in first.
// A BIOS looks for a boot loader there, UEFI, GRUB and the kernel for the entry that protects the tables: without that
// sector nothing starts from the disk, and with it all of it does. A disk writes one sector whole or not at all.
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

// update changes the disk; what is done is in the error.
func (w *writer) update(what string, do func(*os.File) error) error {
	if err := updateFile(w.disk, do); err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	return nil
}
