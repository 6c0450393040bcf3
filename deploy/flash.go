package deploy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"io"
	"io/fs"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/upgrade/image"
)

// ErrReadBack means that the data read back from a disk differs from the data written.
var ErrReadBack = errors.New("verification failed: the data read back differs from the data written")

// FlashOptions configures Flash.
type FlashOptions struct {
	Image        string // a disk image built by Disk, raw or compressed
	Target       string // a whole disk, or a file, which is replaced atomically
	Config       []byte // as in DiskOptions; replaces the image's configuration unless nil
	ExtraCmdline string // extra kernel arguments; replace those of the image unless empty
	Progress     func(image.Progress)
	// Confirm is called before the disk is modified, and an error aborts Flash. It is not called for a file.
	Confirm func(Device) error
	// Step is called after each step is synced to disk. Tests simulate power cuts there.
	Step func(name string)
}

// Flash writes a disk image to a disk or a file, injects a configuration, and verifies the result. It returns the image
// size in bytes. Writing a file does not require root. The disk, the image and the configuration are validated before
// the first write. After an interruption a disk does not boot, a file is unchanged, and Flash can be called again.
func Flash(ctx context.Context, o FlashOptions) (size int64, err error) {
	write := o.flashFile
	if !isFileTarget(o.Target) {
		device, err := inspect(o.Target)
		if err != nil {
			return 0, fmt.Errorf("flash: %w", err)
		}
		write = func(ctx context.Context, img io.Reader, size int64) error { return o.flashDisk(ctx, device, img, size) }
	}
	err = withDiskImage(o.Image, o.Config, o.ExtraCmdline, func(img io.Reader, bytes int64) error {
		size = bytes
		if err := write(ctx, img, size); err != nil {
			return fmt.Errorf("flash %s: %w", o.Target, err)
		}
		return nil
	})
	return size, err
}

// isFileTarget reports whether path may be written as a regular file. A missing path in /dev is an unplugged USB drive,
// and a file there would fill up memory.
func isFileTarget(path string) bool {
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return !strings.HasPrefix(path, "/dev/") || strings.HasPrefix(path, "/dev/shm/")
	}
	return err == nil && info.Mode().IsRegular()
}

func (o FlashOptions) flashDisk(ctx context.Context, device Device, img io.Reader, size int64) error {
	if device.SectorSize != sectorSize {
		return fmt.Errorf("%w: the disk has %d-byte sectors, but disk images require %d-byte sectors; use "+
			"`muster os install IMAGE --device %s` or an installer from `muster deploy iso` instead",
			ErrNotADisk, device.SectorSize, sectorSize, device.Path)
	}
	if device.Size < size {
		return fmt.Errorf("%w: it has %d MiB, but this image needs %d MiB", ErrTooSmall, device.Size/mib, size/mib)
	}
	if err := o.Confirm(device); err != nil {
		return err
	}
	return withExclusiveOpen(device.Path, func(disk *os.File) error { return o.write(ctx, disk, device.Size, img, size) })
}

func (o FlashOptions) flashFile(ctx context.Context, img io.Reader, size int64) error {
	return writeAtomically(o.Target, 0, func(file string) error {
		if err := createSparseFile(file, size); err != nil {
			return err
		}
		return updateFile(file, func(f *os.File) error { return o.write(ctx, f, size, img, size) })
	})
}

// write writes the image to a disk or a new file of capacity bytes. The first and last MiB hold the partition tables
// and the boot sector. They are cleared first and written last, because firmware that finds one table restores the
// other and would boot an incomplete system. The first sector comes last of all; see [writer.writeTable].
func (o FlashOptions) write(ctx context.Context, to *os.File, capacity int64, img io.Reader, size int64) error {
	if err := wipeSignatures(to, capacity); err != nil {
		return err
	}
	o.step("forgotten")
	first, last := make([]byte, mib), make([]byte, mib)
	if _, err := io.ReadFull(img, first); err != nil {
		return err
	}
	sum, err := o.writeMiddle(ctx, to, img, size-2*mib)
	if err == nil {
		_, err = io.ReadFull(img, last)
	}
	if err == nil {
		_, err = io.Copy(io.Discard, img) // a compressed file has its checksum at the end
	}
	if err != nil {
		return wrapTruncated(err)
	}
	o.step("written")
	found, err := o.readMiddle(ctx, to, size-2*mib)
	if err != nil {
		return err
	}
	if sum != found {
		return ErrReadBack
	}
	o.step("read back")
	if err := writeAndVerify(to, last, size-mib); err != nil {
		return err
	}
	if err := writeAndVerify(to, first[sectorSize:], sectorSize); err != nil {
		return err
	}
	return writeAndVerify(to, first[:sectorSize], 0)
}

// hashSeed makes the hashes below comparable. They detect faulty drives, not attacks, so a fast hash is enough.
var hashSeed = maphash.MakeSeed()

// writeMiddle writes the data between the first and the last MiB, and returns its hash.
func (o FlashOptions) writeMiddle(ctx context.Context, to *os.File, img io.Reader, size int64) (uint64, error) {
	info, err := to.Stat()
	if err != nil {
		return 0, err
	}
	var sum maphash.Hash
	sum.SetSeed(hashSeed)
	err = o.forEachChunk(ctx, "write", img, size, func(data []byte, offset int64) error {
		_, _ = sum.Write(data) // never fails
		if info.Mode().IsRegular() && isZero(data) {
			return nil // keep the new file sparse
		}
		return writeSync(to, data, mib+offset)
	})
	return sum.Sum64(), err
}

func (o FlashOptions) readMiddle(ctx context.Context, from *os.File, size int64) (uint64, error) {
	dropCache(from)
	var sum maphash.Hash
	sum.SetSeed(hashSeed)
	err := o.forEachChunk(ctx, "read back", io.NewSectionReader(from, mib, size), size, func(data []byte, _ int64) error {
		_, _ = sum.Write(data) // never fails
		return nil
	})
	return sum.Sum64(), err
}

// chunkSize is the number of bytes written between progress reports and cancellation checks.
const chunkSize = 4 * mib

// forEachChunk passes the next size bytes of r to do, one chunk at a time.
func (o FlashOptions) forEachChunk(
	ctx context.Context, step string, r io.Reader, size int64, do func(data []byte, offset int64) error,
) error {
	buffer := make([]byte, chunkSize)
	for offset := int64(0); offset < size; {
		if err := ctx.Err(); err != nil {
			return err
		}
		data := buffer[:min(chunkSize, size-offset)]
		if _, err := io.ReadFull(r, data); err != nil {
			return err
		}
		if err := do(data, offset); err != nil {
			return err
		}
		offset += int64(len(data))
		if o.Progress != nil {
			o.Progress(image.Progress{Step: step, Done: offset, Total: size})
		}
	}
	return nil
}

func (o FlashOptions) step(name string) {
	if o.Step != nil {
		o.Step(name)
	}
}

const (
	// unfinishedMarker starts the first sector of an incomplete disk, and disk selection recognizes it. It is also boot
	// code that sends a BIOS on to the next boot device (INT 18h).
	unfinishedMarker = "\xcd\x18\xeb\xfeMuster is not finished here"
	// staleTableMarker follows unfinishedMarker while the old partition tables are still present, and marks their
	// partitions as discarded.
	staleTableMarker = ", nor begun"
)

// syncWriterAt is a disk or a file.
type syncWriterAt interface {
	io.WriterAt
	Sync() error
}

// tailWipeSize is the number of bytes cleared at the end of a disk. On first boot, the last partition will grow to the
// end of the disk, where an old partition may also have ended. RAID and ZFS keep signatures up to 512 KiB before the
// end of a partition, which would make it appear to belong to the old array or pool.
const tailWipeSize = 3 * mib

// wipeSignatures clears the start and the end of a disk so that its old contents no longer boot. The first sector is
// overwritten first: a boot loader that finds no partitions would hang, and the BIOS would not fall through to the
// installer.
func wipeSignatures(disk syncWriterAt, size int64) error {
	for _, region := range []struct {
		text     string
		size, at int64
	}{
		{unfinishedMarker + staleTableMarker, sectorSize, 0},
		{"", mib - sectorSize, sectorSize},
		{"", tailWipeSize, size - tailWipeSize},
		{unfinishedMarker, sectorSize, 0},
	} {
		data := make([]byte, region.size)
		copy(data, region.text)
		if err := writeSync(disk, data, region.at); err != nil {
			return err
		}
	}
	return nil
}

// isUnfinished reports whether the first bytes of a disk indicate an interrupted installation.
func isUnfinished(first []byte) bool { return bytes.HasPrefix(first, []byte(unfinishedMarker)) }

func isZero(data []byte) bool { return bytes.Count(data, []byte{0}) == len(data) }

// writeSync writes data and syncs it. Without the sync, the whole image is in the page cache within seconds, and
// progress stalls for the minutes that a USB drive needs.
func writeSync(to syncWriterAt, data []byte, offset int64) error {
	if _, err := to.WriteAt(data, offset); err != nil {
		return err
	}
	return to.Sync()
}

func writeAndVerify(f *os.File, data []byte, offset int64) error {
	if err := writeSync(f, data, offset); err != nil {
		return err
	}
	dropCache(f)
	found := make([]byte, len(data))
	if _, err := f.ReadAt(found, offset); err != nil {
		return err
	}
	if !bytes.Equal(data, found) {
		return ErrReadBack
	}
	return nil
}

// dropCache makes the next read come from the disk rather than the page cache.
func dropCache(f *os.File) {
	_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED) // a failure only weakens the verification
}

// wrapTruncated turns a premature EOF into image.ErrTruncated.
func wrapTruncated(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("%w: the data ends before the last partition", image.ErrTruncated)
	}
	return err
}
