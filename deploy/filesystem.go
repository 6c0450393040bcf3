package deploy

import (
	"context"
	"fmt"
	"os"

	"github.com/diskfs/go-diskfs/backend/file"
	"github.com/diskfs/go-diskfs/filesystem/fat32"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/grub"
)

// blockSize is the mkfs default for large partitions, in bytes. A small partition that is grown later needs it too:
// with 1024-byte blocks, growing to 200 GB takes almost a minute.
const blockSize = "4096"

// growOptions are the mkfs defaults for a partition of several GB, applied to a partition that stays small until the
// first boot. Without them, inodes take 1/16 of the disk, and the journal is too small for write bursts from etcd and
// image unpacking.
var growOptions = []string{"-i", "16384", "-J", "size=64"}

// makeFilesystem creates an ext4 file system and populates it with fill, if not nil. All data is synced when it
// returns.
func makeFilesystem(ctx context.Context, disk string, p Partition, fill func(dir string) error) error {
	region := unix.LoopInfo64{Offset: uint64(p.Start), Sizelimit: uint64(p.Size)}
	err := upgrade.WithLoop(disk, true, region, func(device string) error {
		args := []string{"-q", "-F", "-O", upgrade.Ext4Features, "-b", blockSize, "-L", p.Label}
		if p.holdsSlots {
			args = append(args, "-m", "0", "-N", "1024")
		}
		if p.Label == upgrade.LabelPersistent && p.Size == minPersistentSize {
			args = append(args, growOptions...)
		}
		if err := process.Run(ctx, "mkfs.ext4", append(args, device)...); err != nil || fill == nil {
			return err
		}
		return upgrade.WithMount(device, fill)
	})
	if err != nil {
		return fmt.Errorf("create file system %s: %w", p.Label, err)
	}
	return nil
}

// makeESP creates the FAT32 file system of the EFI system partition. It stays empty on a BIOS-only disk.
func makeESP(disk string, p Partition, files grub.Files) error {
	// Open the disk here, because go-diskfs would open it exclusively.
	err := updateFile(disk, func(f *os.File) error {
		// Use slightly less than the partition. When the clusters fill the FAT completely, go-diskfs 1.9 overlooks its
		// two reserved entries, and mtools reports a corrupt file system.
		sector := sectorSizeOf(f)
		fs, err := fat32.Create(file.New(f, false), p.Size-8*sector, p.Start, sector, p.Label, false)
		if err != nil {
			return err
		}
		return files.Create(fs)
	})
	if err != nil {
		return fmt.Errorf("create file system %s: %w", p.Label, err)
	}
	return nil
}
