package deploy

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"github.com/diskfs/go-diskfs/backend/file"
	"github.com/diskfs/go-diskfs/filesystem/ext4"
	"github.com/diskfs/go-diskfs/partition/gpt"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/grub"
	"github.com/muster-edge/muster/upgrade/image"
)

// ErrNotADiskImage means that a file is not a disk image into which a configuration can be injected.
var ErrNotADiskImage = errors.New("not a Muster disk image")

// maxHeadSize limits the part of a disk image that is held in memory: everything up to the end of COS_OEM, which Disk
// places at 578 MiB. Only its data takes up memory.
const maxHeadSize = 1024 * mib

// withDiskImage calls do with the decompressed disk image, after injecting the configuration and the extra kernel
// arguments, if any.
func withDiskImage(path string, config []byte, extraCmdline string, do func(img io.Reader, size int64) error) error {
	compressed, err := os.Open(path)
	if err != nil {
		return fmt.Errorf("open disk image: %w", err)
	}
	defer compressed.Close() // read-only
	plain, err := image.Decompress(compressed)
	if err != nil {
		return fmt.Errorf("read disk image %s: %w", path, err)
	}
	defer plain.Close() // read-only
	// go-diskfs needs a file. Keep it in memory, because the configuration is secret.
	fd, err := unix.MemfdCreate("disk image", unix.MFD_CLOEXEC)
	if err != nil {
		return fmt.Errorf("allocate memory for the disk image: %w", err)
	}
	head := os.NewFile(uintptr(fd), "disk image header")
	defer head.Close() // closing frees the memory
	size, err := readHead(head, plain, config, extraCmdline)
	if err == nil {
		_, err = head.Seek(0, io.SeekStart)
	}
	if err != nil {
		return fmt.Errorf("read disk image %s: %w", path, err)
	}
	return do(io.MultiReader(head, plain), size)
}

// readHead copies the image up to the end of COS_OEM and injects the configuration. It returns the size of the image.
func readHead(head *os.File, img io.Reader, config []byte, extraCmdline string) (int64, error) {
	if _, err := io.CopyN(head, img, mib); errors.Is(err, io.EOF) {
		return 0, fmt.Errorf("%w: smaller than 1 MiB", ErrNotADiskImage)
	} else if err != nil {
		return 0, err
	}
	if err := rejectOtherFormats(head); err != nil {
		return 0, err
	}
	table, err := readTable(head, mib)
	if err != nil {
		return 0, fmt.Errorf("%w: no GUID partition table", ErrNotADiskImage)
	}
	// The GPT header in the second sector points to its backup, which is in the last sector.
	last := make([]byte, 8)
	if _, err := head.ReadAt(last, sectorSize+32); err != nil {
		return 0, err
	}
	sectors := binary.LittleEndian.Uint64(last) + 1
	i := slices.IndexFunc(table.Partitions, func(p *gpt.Partition) bool { return p.Name == "oem" })
	if i < 0 {
		return 0, fmt.Errorf("%w: no \"oem\" partition", ErrNotADiskImage)
	}
	oem := table.Partitions[i]
	fitsHead := mib/sectorSize <= oem.Start && oem.Start <= oem.End && oem.End < maxHeadSize/sectorSize
	fitsDisk := oem.End+1+mib/sectorSize <= sectors && sectors <= 1<<50/sectorSize
	if !fitsHead || !fitsDisk {
		return 0, fmt.Errorf("%w: the \"oem\" partition is at an unexpected offset", ErrNotADiskImage)
	}
	start, end := int64(oem.Start)*sectorSize, int64(oem.End+1)*sectorSize
	if err := copySparse(head, img, mib, end); err != nil {
		return 0, wrapTruncated(err)
	}
	if config != nil || extraCmdline != "" {
		if err := injectConfig(head, start, end-start, config, extraCmdline); err != nil {
			return 0, fmt.Errorf("write the configuration to %s: %w", upgrade.LabelOEM, err)
		}
	}
	return int64(sectors) * sectorSize, nil
}

// copySparse extends f from start to end bytes with the data of r, and leaves holes for runs of zeros.
func copySparse(f *os.File, r io.Reader, start, end int64) error {
	buffer := make([]byte, mib)
	for at := start; at < end; at += mib {
		data := buffer[:min(mib, end-at)]
		if _, err := io.ReadFull(r, data); err != nil {
			return err
		}
		if isZero(data) {
			continue
		}
		if _, err := f.WriteAt(data, at); err != nil {
			return err
		}
	}
	return f.Truncate(end)
}

// rejectOtherFormats rejects file formats that users mistake for a raw disk image, including those that may contain
// one. The error explains what to do with the file.
func rejectOtherFormats(f *os.File) error {
	for _, kind := range []struct {
		at            int64
		magic, is, do string
	}{
		{isoMagicOffset, isoMagic, "an ISO image", "write it to a USB drive with `dd if=FILE of=/dev/sdX " +
			"bs=4M conv=fsync`"},
		{0, "QFI\xfb", "a qcow2 image", "convert it with `qemu-img convert -O raw FILE disk.raw`"},
		{0, "KDMV", "a VMDK image", "convert it with `qemu-img convert -O raw FILE disk.raw`"},
		{0, "PK\x03\x04", "a zip archive", "extract it first"},
	} {
		start := make([]byte, len(kind.magic))
		if _, err := f.ReadAt(start, kind.at); err == nil && string(start) == kind.magic {
			return fmt.Errorf("%w: the file is %s; %s", ErrNotADiskImage, kind.is, kind.do)
		}
	}
	return nil
}

// injectConfig writes to the ext4 file system at offset start without mounting it.
func injectConfig(disk *os.File, start, size int64, config []byte, extraCmdline string) (err error) {
	defer func() {
		// go-diskfs 1.9 panics on some damaged file systems. Partial writes affect only the in-memory copy.
		if r := recover(); r != nil {
			err = fmt.Errorf("%w: its file system is corrupt: %v", ErrNotADiskImage, r)
		}
	}()
	// Fields of the superblock: https://docs.kernel.org/filesystems/ext4/super.html
	const incompatibleFeatures, needsRecovery = 1024 + 96, 4
	features := make([]byte, 4)
	if _, err := disk.ReadAt(features, start+incompatibleFeatures); err != nil {
		return err
	}
	if binary.LittleEndian.Uint32(features)&needsRecovery != 0 {
		// A journal replay would overwrite these changes.
		return fmt.Errorf("%w: it was copied while its file system was mounted; "+
			"use a disk image that has never been booted", ErrNotADiskImage)
	}
	filesystem, err := ext4.Read(file.New(disk, false), size, start, sectorSize)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNotADiskImage, err)
	}
	if extraCmdline != "" {
		block, err := filesystem.ReadFile(grubEnvFile)
		if err != nil {
			return err
		}
		env, err := grub.DecodeEnv(block)
		if err != nil {
			return fmt.Errorf("%w: %w", ErrNotADiskImage, err)
		}
		env.ExtraCmdline = extraCmdline
		if block, err = env.Encode(); err != nil {
			return err
		}
		if err := overwrite(filesystem, grubEnvFile, block); err != nil {
			return err
		}
	}
	if config != nil {
		return overwrite(filesystem, configFile, config)
	}
	return nil
}

// overwrite creates or replaces a file with mode 0600, and verifies it.
func overwrite(filesystem *ext4.FileSystem, name string, data []byte) error {
	f, err := filesystem.OpenFile(name, os.O_CREATE|os.O_RDWR)
	if err != nil {
		return err
	}
	info, err := f.Stat()
	if err != nil {
		return err
	}
	// go-diskfs 1.9 cannot truncate a file. Padding with newlines also erases any previous token.
	if rest := info.Size() - int64(len(data)); rest > 0 {
		data = slices.Concat(data, bytes.Repeat([]byte("\n"), int(rest)))
	}
	if _, err := f.Write(data); err != nil {
		return err
	}
	if err := filesystem.Chmod(name, 0o600); err != nil {
		return err
	}
	if f, err = filesystem.OpenFile(name, os.O_RDONLY); err != nil {
		return err
	}
	// Use a single read: go-diskfs 1.9 panics when a read starts at the end of a fragment of the file.
	found := make([]byte, len(data))
	if _, err := f.Read(found); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if !bytes.Equal(found, data) {
		return ErrReadBack
	}
	return nil
}
