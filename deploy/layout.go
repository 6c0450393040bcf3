package deploy

import (
	"errors"
	"fmt"

	"github.com/diskfs/go-diskfs/partition/gpt"

	"github.com/muster-edge/muster/upgrade"
)

const (
	mib = 1 << 20
	// sectorSize is the sector size in bytes of disk images and most disks. Other disks use 4096.
	sectorSize = 512
	// gptReserve is the space for the backup partition table at the end of a disk, rounded up to whole MiB.
	gptReserve = mib
	// minPersistentSize is enough for the persistent partition until it is grown on first boot.
	minPersistentSize = 256 * mib
)

// ErrTooSmall means that a disk is too small. The wrapping error gives the sizes.
var ErrTooSmall = errors.New("disk is too small")

// Partition is a partition of the disk layout in docs/reference/os.md.
type Partition struct {
	Name, Label string
	Start, Size int64 // bytes

	kind gpt.Type
	// holdsSlots marks a partition filled by a few large files, which gets no reserved blocks.
	holdsSlots bool
}

// Partition indexes in a layout.
const (
	partBIOS = iota
	partEFI
	partOEM
	partRecovery
	partState
	partPersistent
)

// Sizes holds minimum partition sizes, in bytes.
type Sizes struct {
	OEM, Recovery, State, Persistent int64
	bundle                           int64 // size of the bundle that COS_STATE holds in addition to the slots
}

// efiSize fits several kernels with their initrds, which a boot loader other than GRUB would need: the partition cannot
// grow later. It also fits the 65525 clusters of the smallest FAT32 with 4096-byte sectors.
const efiSize = 512 * mib

// minDiskSize returns the minimum disk size for the given slot file size.
func minDiskSize(slot int64, want Sizes) int64 {
	parts := minLayout(slot, want)
	last := parts[len(parts)-1]
	return last.Start + last.Size + gptReserve
}

// planLayout returns the partitions for the given disk and slot file sizes in bytes, or ErrTooSmall.
func planLayout(size, slot int64, want Sizes) ([]Partition, error) {
	if minSize := minDiskSize(slot, want); size < minSize {
		return nil, fmt.Errorf("%w: it has %d MiB, but the slots for this image (%d MiB), with room for upgrades, "+
			"and the other partitions need %d MiB",
			ErrTooSmall, size/mib, slot/mib, minSize/mib)
	}
	parts := minLayout(slot, want)
	last := &parts[partPersistent]
	last.Size = (size-gptReserve)/mib*mib - last.Start
	return parts, nil
}

// minLayout returns the layout with the smallest persistent partition.
func minLayout(slot int64, want Sizes) []Partition {
	// Partitions cannot grow, so each slot gets room for an image of twice the size. An upgrade writes a further slot
	// before it removes one.
	room := 2 * slot
	overhead := 200*mib + room/32/mib*mib // the file system's own, and GRUB's files
	parts := []Partition{
		{Name: "bios", Size: mib, kind: gpt.BIOSBoot},
		{Name: "efi", Label: upgrade.LabelGRUB, Size: efiSize, kind: gpt.EFISystemPartition},
		{Name: "oem", Label: upgrade.LabelOEM, Size: 64 * mib, kind: gpt.LinuxFilesystem},
		{
			Name: "recovery", Label: upgrade.LabelRecovery, Size: 2*room + overhead, kind: gpt.LinuxFilesystem,
			holdsSlots: true,
		},
		{
			Name: "state", Label: upgrade.LabelState, Size: 3*room + overhead, kind: gpt.LinuxFilesystem,
			holdsSlots: true,
		},
		{Name: "persistent", Label: upgrade.LabelPersistent, Size: minPersistentSize, kind: gpt.LinuxFilesystem},
	}
	for i, minSize := range map[int]int64{
		partOEM: want.OEM, partRecovery: want.Recovery, partState: want.State, partPersistent: want.Persistent,
	} {
		parts[i].Size = max(parts[i].Size, minSize)
	}
	parts[partState].Size += (want.bundle + want.bundle/32 + mib - 1) / mib * mib // with the file system's overhead
	next := int64(mib)
	for i := range parts {
		parts[i].Start = next
		next += parts[i].Size
	}
	return parts
}

// partitionTable returns the partition table for the given sector size in bytes.
func partitionTable(parts []Partition, sector int64) *gpt.Table {
	t := &gpt.Table{LogicalSectorSize: int(sector), PhysicalSectorSize: int(sector), ProtectiveMBR: true}
	for i, p := range parts {
		t.Partitions = append(t.Partitions, &gpt.Partition{
			Index: i + 1, Start: uint64(p.Start / sector), Size: uint64(p.Size), Type: p.kind, Name: p.Name,
		})
	}
	return t
}
