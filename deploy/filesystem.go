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

// blockSize in bytes is mkfs's own choice for a large partition. One that is made small and grown to a large disk needs
// it, too: with blocks of 1024 bytes growing to 200 GB takes most of a minute.
const blockSize = "4096"

// growOptions is what mkfs chooses for a partition of some GB, for one that is small until its machine starts: else a
// sixteenth of the disk is inodes, and the journal too small for what etcd and unpacked images write at once.
var growOptions = []string{"-i", "16384", "-J", "size=64"}

// makeFilesystem makes an ext4 and, when fill is not nil, fills it. All of it is on the disk when it returns.
func makeFilesystem(ctx context.Context, disk string, p Partition, fill func(dir string) error, options ...string) error {
	region := unix.LoopInfo64{Offset: uint64(p.Start), Sizelimit: uint64(p.Size)}
	err := upgrade.WithLoop(disk, true, region, func(device string) error {
		args := []string{"-q", "-F", "-O", upgrade.Ext4Features, "-b", blockSize, "-L", p.Label}
		if p.holdsSlots {
			args = append(args, "-m", "0", "-N", "1024")
		}
		if p.Label == upgrade.LabelPersistent && p.Size == minPersistentSize {
			args = append(args, growOptions...)
		}
		if err := process.Run(ctx, "mkfs.ext4", append(append(args, options...), device)...); err != nil || fill == nil {
			return err
		}
		return upgrade.WithMount(device, true, fill)
	})
	if err != nil {
		return fmt.Errorf("make %s: %w", p.Label, err)
	}
	return nil
}

// makeESP makes the FAT32 of the EFI system partition. A disk that starts by BIOS only has no files there.
func makeESP(disk string, p Partition, files grub.Files) error {
	// Not opened by go-diskfs, which would claim the disk for itself.
	err := updateFile(disk, func(f *os.File) error {
		// Less than the partition: where the clusters fill the FAT to its end, go-diskfs 1.9 forgets that its first two
		// entries are taken, and mtools calls the file system broken.
		sector := sectorSizeOf(f)
		fs, err := fat32.Create(file.New(f, false), p.Size-8*sector, p.Start, sector, p.Label, false)
		if err != nil {
			return err
		}
		return files.Create(fs)
	})
	if err != nil {
		return fmt.Errorf("make %s: %w", p.Label, err)
	}
	return nil
}
