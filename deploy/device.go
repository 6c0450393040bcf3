package deploy

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/diskfs/go-diskfs/backend/file"
	"github.com/diskfs/go-diskfs/partition/gpt"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/upgrade"
)

var (
	// ErrInUse means that the disk is in use. The wrapping error names what uses it.
	ErrInUse = errors.New("disk is in use")
	// ErrNotAFile means that a disk image would replace something other than a regular file.
	ErrNotAFile = errors.New("not a file")
	// ErrNotADisk means that a path is not a whole disk that can be made bootable.
	ErrNotADisk = errors.New("not a usable disk")
)

// Device is a disk of the running machine.
type Device struct {
	ID         string   // identifies the disk until it is detached or the machine reboots
	Path       string   // /dev/NAME, links resolved
	Aliases    []string // its other names, such as /dev/disk/by-id/MODEL_SERIAL
	Model      string   // as reported by the disk; may be empty
	Size       int64    // bytes
	SectorSize int64    // bytes: 512 or 4096
	Contents   []string // human-readable; empty if no data was found
	Removable  bool     // a USB drive, an SD card or other removable media
	Installed  bool     // holds a complete Muster installation
}

// disk is a candidate for installation.
type disk struct {
	Device
	unusable error // ErrInUse or ErrNotADisk; nil if the disk can be written
	isSlow   bool  // a hard disk or eMMC, as opposed to an SSD
}

// listDisks returns the disks of this machine, sorted by name.
func listDisks() (found []disk, err error) {
	all, err := os.ReadDir("/sys/block")
	if err != nil {
		return nil, fmt.Errorf("list disks: %w", err)
	}
	for _, d := range all {
		if !upgrade.IsWritableDisk("/sys/block/" + d.Name()) {
			continue
		}
		device, err := inspect("/dev/" + d.Name())
		if err == nil {
			_, err = device.bootFirmware(FirmwareBoth)
		}
		if err == nil {
			err = checkInitrdFinds("/", device.Path)
		}
		isRotational := upgrade.SysfsAttribute("/sys/block/"+d.Name(), "queue/rotational") == "1"
		isSlow := isRotational || strings.HasPrefix(d.Name(), "mmcblk")
		found = append(found, disk{Device: device, unusable: err, isSlow: isSlow})
	}
	return found, nil
}

// inspect examines a disk without modifying it. It returns ErrNotADisk or ErrInUse if the disk cannot be used.
func inspect(path string) (Device, error) {
	resolved, err := filepath.EvalSymlinks(path)
	if err != nil {
		return Device{}, fmt.Errorf("%w: %w", ErrNotADisk, err)
	}
	d := Device{Path: resolved}
	info, err := os.Stat(resolved)
	if err != nil {
		return d, fmt.Errorf("%w: %w", ErrNotADisk, err)
	}
	if info.Mode()&os.ModeDevice == 0 || info.Mode()&os.ModeCharDevice != 0 {
		return d, fmt.Errorf("%w: %s is not a block device", ErrNotADisk, path)
	}
	name := filepath.Base(resolved)
	sys := filepath.Join("/sys/class/block", name)
	if _, err := os.Stat(filepath.Join(sys, "partition")); err == nil {
		return d, fmt.Errorf("%w: %s is a partition; specify the whole disk", ErrNotADisk, path)
	}
	// An SD card has a name instead of a model.
	d.Model = cmp.Or(upgrade.SysfsAttribute(sys, "device/model"), upgrade.SysfsAttribute(sys, "device/name"))
	d.ID = diskID(sys)
	d.Removable = upgrade.IsRemovable(sys)
	d.Aliases = upgrade.UdevLinks(resolved)
	f, err := os.Open(resolved)
	if err != nil {
		return d, fmt.Errorf("open disk: %w", err)
	}
	defer f.Close() // read-only
	d.SectorSize = sectorSizeOf(f)
	if d.Size, err = f.Seek(0, 2); err != nil {
		return d, fmt.Errorf("get the size of %s: %w", resolved, err)
	}
	d.Contents, d.Installed = probeContents(resolved, d.Size)
	if err := checkNotInUse(name); err != nil {
		return d, fmt.Errorf("%s: %w", resolved, err)
	}
	return d, nil
}

// diskID returns the Device.ID of the disk with this sysfs directory. A disk that takes over another's name gets a new
// sequence number from Linux 5.15 and later. The serial numbers cover older kernels.
func diskID(sys string) string {
	facts := []string{upgrade.SysfsAttribute("/proc/sys/kernel/random", "boot_id"), sys}
	for _, name := range []string{"diskseq", "size", "wwid", "serial", "device/wwid", "device/serial"} {
		facts = append(facts, upgrade.SysfsAttribute(sys, name))
	}
	sum := sha256.Sum256([]byte(strings.Join(facts, "\n")))
	return hex.EncodeToString(sum[:6])
}

// sectorSizeOf returns the logical sector size in bytes, or the default for a regular file.
func sectorSizeOf(f *os.File) int64 {
	sector, err := unix.IoctlGetInt(int(f.Fd()), unix.BLKSSZGET)
	if err != nil {
		return sectorSize
	}
	return int64(sector)
}

// probeContents describes the contents of a disk from its partition table, and reports whether they are a complete
// Muster installation. A disk with an interrupted installation is treated as empty.
func probeContents(path string, size int64) (contents []string, installed bool) {
	f, err := os.Open(path)
	if err != nil {
		return []string{"unreadable data: " + err.Error()}, false
	}
	defer f.Close() // read-only
	// File systems, LVM, RAID and ZFS have their signatures in the first or in the last MiB.
	first, last := make([]byte, min(mib, size)), make([]byte, min(mib, size))
	if _, err := f.ReadAt(first, 0); err != nil {
		return []string{"unreadable data: " + err.Error()}, false
	}
	if _, err := f.ReadAt(last, size-int64(len(last))); err != nil {
		return []string{"unreadable data: " + err.Error()}, false
	}
	table, err := readTable(f, size)
	switch {
	case err == nil && isCurrentTable(f, table, first):
		for _, p := range table.Partitions {
			if p.Type != gpt.Unused {
				contents = append(contents, fmt.Sprintf("partition %q, %d MiB", p.Name, p.Size/mib))
			}
		}
		tableEnd := 2*table.LogicalSectorSize + 128*gptEntrySize
		if len(contents) == 0 && !isZero(first[tableEnd:]) {
			contents = []string{"data outside an empty partition table"}
		}
		return contents, isMusterLayout(table)
	case isUnfinished(first), isZero(first) && isZero(last):
		return nil, false
	}
	return []string{"data without a GUID partition table"}, false
}

// isCurrentTable reports whether the table describes what is on the disk now. first is the start of the disk.
func isCurrentTable(disk *os.File, table *gpt.Table, first []byte) bool {
	// A table that exists only at the end of the disk is left over from earlier contents.
	if table.RecoveredFromBackup || bytes.HasPrefix(first, []byte(unfinishedMarker+staleTableMarker)) {
		return false
	}
	return !isUnfinished(first) || hasBooted(disk, table)
}

// gptEntrySize is the size in bytes of a partition entry in practically all partition tables.
const gptEntrySize = 128

// readTable reads the partition table of a disk or file of the given size. It validates the header first: a header can
// declare any number of entries of any size, which makes go-diskfs 1.9 allocate them all or hang, so a USB drive could
// block an installation.
func readTable(f *os.File, size int64) (*gpt.Table, error) {
	const maxEntries = 1024
	sector := sectorSizeOf(f)
	header := make([]byte, sector)
	for _, offset := range []int64{sector, size - sector} { // the backup header is used if the primary is damaged
		if _, err := f.ReadAt(header, offset); err != nil {
			return nil, err
		}
		count := binary.LittleEndian.Uint32(header[80:])
		plausible := count > 0 && count <= maxEntries && binary.LittleEndian.Uint32(header[84:]) == gptEntrySize
		if string(header[:8]) == "EFI PART" && !plausible {
			return nil, errors.New("invalid GPT header: unsupported partition entry count or size")
		}
	}
	return gpt.Read(file.New(f, true), int(sector), int(sector))
}

// isMusterLayout reports whether the partitions match docs/reference/os.md. A Kairos disk does not have both "bios" and "efi".
func isMusterLayout(t *gpt.Table) bool {
	for i, p := range minLayout(0, Sizes{}) {
		if i >= len(t.Partitions) || t.Partitions[i].Name != p.Name {
			return false
		}
	}
	return true
}

// hasBooted reports whether a Muster disk has ever been booted. It checks whether the last file system was mounted or
// encrypted, which happens on first boot. The first sector is not a reliable indicator, because some firmware boots a
// disk without a valid one.
func hasBooted(disk *os.File, t *gpt.Table) bool {
	if !isMusterLayout(t) {
		return true // unknown, so assume that it has
	}
	// s_mnt_count of the superblock: https://docs.kernel.org/filesystems/ext4/super.html
	const mountCountOffset = 1024 + 52
	superblock := make([]byte, mountCountOffset+2)
	_, err := disk.ReadAt(superblock, int64(t.Partitions[partPersistent].Start)*int64(t.LogicalSectorSize))
	return err != nil || !isZero(superblock[mountCountOffset:]) || bytes.HasPrefix(superblock, []byte("LUKS"))
}

// withExclusiveOpen calls do with the disk open for writing. The disk cannot be mounted until do returns. It returns
// ErrInUse if the kernel reports the disk as busy.
func withExclusiveOpen(path string, do func(disk *os.File) error) error {
	f, err := os.OpenFile(path, os.O_RDWR|unix.O_EXCL, 0)
	if errors.Is(err, unix.EBUSY) {
		return fmt.Errorf("%w: the kernel reports it as busy, but not what is using it; run `zpool export -a` if it "+
			"belongs to a ZFS pool, or stop any container that has it mounted", ErrInUse)
	}
	if err != nil {
		return err
	}
	err = do(f)
	if err == nil {
		// Best effort: the disk boots regardless, and some kernels lack partition support.
		_ = unix.IoctlSetInt(int(f.Fd()), unix.BLKRRPART, 0)
	}
	return errors.Join(err, f.Close())
}
