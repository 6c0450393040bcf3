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

// ErrReadBack says that a disk does not keep what is written to it.
var ErrReadBack = errors.New("what is read back is not what was written")

// FlashOptions say which disk image Flash writes where.
type FlashOptions struct {
	Image        string // a disk image that Disk made, raw or compressed
	Target       string // a whole disk, or a file, which is replaced when the new one is complete
	Config       []byte // as in DiskOptions, in place of the image's own; nil keeps that
	ExtraCmdline string // appended to every kernel command line, in place of the image's own; empty keeps that
	Progress     func(image.Progress)
	// Confirm is shown the disk before anything on it is changed; its error ends Flash. It is not called for a file.
	Confirm func(Device) error
	// Step is told each step that is done and on the disk; tests cut the power there.
	Step func(name string)
}

// Flash writes a disk image to a disk or into a file, puts a configuration into it on the way, and reads it back. It
// returns the size of the image in bytes. A file needs no root. Nothing is written before disk, image and configuration
// are known to fit. When the writing is cut off, a disk boots nothing, a file is what it was before, and Flash can be
// called again.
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

// isFileTarget says whether a disk image may take that name. A name in /dev that is not there is a stick that is not
// plugged in: a file there would fill the memory.
func isFileTarget(path string) bool {
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return !strings.HasPrefix(path, "/dev/") || strings.HasPrefix(path, "/dev/shm/")
	}
	return err == nil && info.Mode().IsRegular()
}

func (o FlashOptions) flashDisk(ctx context.Context, device Device, img io.Reader, size int64) error {
	if device.SectorSize != sectorSize {
		return fmt.Errorf("%w: it has sectors of %d bytes, and a disk image is for sectors of %d. `muster install --device %s "+
			"--source REF` writes an image as this disk needs it, and so does the stick of `muster deploy iso`",
			ErrNotADisk, device.SectorSize, sectorSize, device.Path)
	}
	if device.Size < size {
		return fmt.Errorf("%w: %d MiB, this image needs %d MiB", ErrTooSmall, device.Size/mib, size/mib)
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

// write writes the image to a disk or a new file that has room for so many bytes. The first and the last MiB hold the
// partition tables and the boot sector. Both are cleared before anything else and written last: firmware that finds one
// of the two tables restores the other from it, and would start half a system. The first sector is the very last: see
// [writer.writeTable].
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

// hashSeed makes the hashes below comparable. They find broken sticks, not attackers, so a fast hash will do.
var hashSeed = maphash.MakeSeed()

// writeMiddle writes what lies between the first and the last MiB, and returns its hash.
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
			return nil // a new file is empty, and what is empty in it takes no room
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

// chunkSize is how much is written between two looks at progress and interrupts.
const chunkSize = 4 * mib

// forEachChunk calls do with the next size bytes of r, one piece after the other.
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
	// unfinishedMarker begins the first sector of a disk that is not finished. The disk rule knows it, and it is a
	// program, too: a BIOS that takes the disk for one that starts is sent on to the next device (INT 18h).
	unfinishedMarker = "\xcd\x18\xeb\xfeMuster is not finished here"
	// staleTableMarker follows while the partition tables are those of before: what they name is given up.
	staleTableMarker = ", nor begun"
)

// syncWriterAt is a disk or a file.
type syncWriterAt interface {
	io.WriterAt
	Sync() error
}

// tailWipeSize is cleared at the end of a disk. There the last partition grows to when its machine first starts, and an
// earlier one may have ended at the same place: RAID and ZFS have their marks up to 512 KiB before a partition's end,
// and whoever finds them takes the partition for a part of what was.
const tailWipeSize = 3 * mib

// wipeSignatures clears the beginning and the end of a disk of that size: nothing of what was there boots any more. The
// first sector goes before all else: a boot loader that finds no partitions would hang, and a BIOS would not go on to
// the installer.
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

// isUnfinished tells by the first bytes of a disk whether the writing of Muster was cut off.
func isUnfinished(first []byte) bool { return bytes.HasPrefix(first, []byte(unfinishedMarker)) }

// isZero tells whether nothing is in the data.
func isZero(data []byte) bool { return len(bytes.TrimLeft(data, "\x00")) == 0 }

// writeSync writes and waits until all is on the disk. Else the whole image is in memory after seconds, and the
// progress stands still for the minutes that a stick needs.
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

// dropCache makes the next read come from the disk: what is in memory says nothing about it.
func dropCache(f *os.File) {
	_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED) // without it the check is only weaker
}

// wrapTruncated names the end of an image that comes too early.
func wrapTruncated(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("%w: it ends before its last partition", image.ErrTruncated)
	}
	return err
}
