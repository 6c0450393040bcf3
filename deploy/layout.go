package deploy

import (
	"errors"
	"fmt"

	"github.com/diskfs/go-diskfs/partition/gpt"

	"github.com/muster-edge/muster/upgrade"
)

const (
	mib = 1 << 20
	// sectorSize in bytes is that of disk images and of most disks. Others have sectors of 4096 bytes.
	sectorSize = 512
	// gptReserve is what the second copy of the partition table takes at the end, in whole MiB.
	gptReserve = mib
	// minPersistentSize is what a machine needs until the file system is grown on its first boot.
	minPersistentSize = 256 * mib
)

// ErrTooSmall says that a disk does not hold what is wanted of it; the text has the numbers.
var ErrTooSmall = errors.New("disk is too small")

// Partition is one of the disk of docs/OS.md.
type Partition struct {
	Name, Label string
	Start, Size int64 // bytes

	kind gpt.Type
	// holdsSlots: it holds a few files that fill it, and nothing is kept from them.
	holdsSlots bool
}

// The partitions, by their place in a layout.
const (
	partBIOS = iota
	partEFI
	partOEM
	partRecovery
	partState
	partPersistent
)

// Sizes are how large partitions are to be at least, in bytes.
type Sizes struct {
	OEM, Recovery, State, Persistent int64
	efi                              int64 // see forSectors
}

// minEFISize holds the smallest FAT32 on sectors of 512 bytes: that has 65525 clusters of a sector each.
const minEFISize = 64 * mib

// forSectors returns what a disk with sectors of so many bytes needs: its FAT32 has as many clusters, of larger sectors.
func (s Sizes) forSectors(bytes int64) Sizes {
	s.efi = minEFISize / sectorSize * bytes
	return s
}

// minDiskSize returns the size of the smallest disk for slot files of that size.
func minDiskSize(slot int64, want Sizes) int64 {
	parts := minLayout(slot, want)
	last := parts[len(parts)-1]
	return last.Start + last.Size + gptReserve
}

// planLayout returns the partitions of a disk of size bytes for slot files of that size, or ErrTooSmall.
func planLayout(size, slot int64, want Sizes) ([]Partition, error) {
	if minSize := minDiskSize(slot, want); size < minSize {
		return nil, fmt.Errorf("%w: %d MiB, and three copies of this image (%d MiB each) with their partitions need %d MiB",
			ErrTooSmall, size/mib, slot/mib, minSize/mib)
	}
	parts := minLayout(slot, want)
	last := &parts[partPersistent]
	last.Size = (size-gptReserve)/mib*mib - last.Start
	return parts, nil
}

// minLayout returns the layout with the smallest persistent partition.
func minLayout(slot int64, want Sizes) []Partition {
	parts := []Partition{
		{Name: "bios", Size: mib, kind: gpt.BIOSBoot},
		{Name: "efi", Label: upgrade.LabelGRUB, Size: minEFISize, kind: gpt.EFISystemPartition},
		{Name: "oem", Label: upgrade.LabelOEM, Size: 64 * mib, kind: gpt.LinuxFilesystem},
		{
			Name: "recovery", Label: upgrade.LabelRecovery, Size: 2*slot + 200*mib, kind: gpt.LinuxFilesystem,
			holdsSlots: true,
		},
		{Name: "state", Label: upgrade.LabelState, Size: 3*slot + 200*mib, kind: gpt.LinuxFilesystem, holdsSlots: true},
		{Name: "persistent", Label: upgrade.LabelPersistent, Size: minPersistentSize, kind: gpt.LinuxFilesystem},
	}
	for i, minSize := range map[int]int64{
		partEFI: want.efi, partOEM: want.OEM, partRecovery: want.Recovery, partState: want.State,
		partPersistent: want.Persistent,
	} {
		parts[i].Size = max(parts[i].Size, minSize)
	}
	next := int64(mib)
	for i := range parts {
		parts[i].Start = next
		next += parts[i].Size
	}
	return parts
}

// partitionTable returns the partition table for a disk with sectors of so many bytes.
func partitionTable(parts []Partition, sector int64) *gpt.Table {
	t := &gpt.Table{LogicalSectorSize: int(sector), PhysicalSectorSize: int(sector), ProtectiveMBR: true}
	for i, p := range parts {
		t.Partitions = append(t.Partitions, &gpt.Partition{
			Index: i + 1, Start: uint64(p.Start / sector), Size: uint64(p.Size), Type: p.kind, Name: p.Name,
		})
	}
	return t
}
