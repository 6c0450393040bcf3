package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/image"
)

// DiskOptions configures Disk and ISO. ISO ignores the firmware and the sizes.
type DiskOptions struct {
	Image        string // reference (image.Parse)
	Bundle       string // reference of the bundle to carry; defaults to Image if that is a bundle
	Options      image.Options
	Config       []byte // cloud-config, validated by the caller; becomes /oem/90_custom.yaml; may be nil
	Out          string // replaced only when the new file is complete
	Firmware     Firmware
	Size         int64 // bytes; 0 means the minimum for the image
	Sizes        Sizes
	ExtraCmdline string // appended to every kernel command line
	Progress     func(image.Progress)

	bundle bundleFile
}

// Result describes the disk or ISO that was written.
type Result struct {
	Identity   image.Identity
	Bundle     string // the version of the bundle that it carries, if any and if known
	Partitions []Partition
	Size       int64  // bytes
	Device     Device // set only by Install
}

// Disk builds a bootable raw disk image. It requires root for loop devices and mounts. It works in the directory
// OUT.partial. On failure or cancellation that directory is removed and Out is unchanged.
func Disk(ctx context.Context, o DiskOptions) (Result, error) {
	if _, err := ParseFirmware(string(o.Firmware)); err != nil {
		return Result{}, err
	}
	return withImage(ctx, o.Image, o.Bundle, o.Options, func(img upgrade.Image, b bundleFile) (Result, error) {
		o.bundle = b
		return makeDisk(ctx, o, img, nil)
	})
}

// withImage opens the referenced image, pulls the bundle to carry with it, and passes both to do.
func withImage(
	ctx context.Context, reference, bundleRef string, o image.Options, do func(upgrade.Image, bundleFile) (Result, error),
) (_ Result, err error) {
	src, err := image.Parse(reference)
	if err == nil {
		err = upgrade.CheckMountSupport(ctx)
	}
	if err != nil {
		return Result{}, err
	}
	img, err := src.Open(ctx, o)
	if err != nil {
		return Result{}, err
	}
	defer func() { err = errors.Join(err, img.Close()) }()
	if bundleRef == "" && !img.InBundle() {
		return do(img, bundleFile{})
	}
	if src, err = image.Parse(cmp.Or(bundleRef, reference)); err != nil {
		return Result{}, err
	}
	b, err := bundle.Open(ctx, src, o)
	if err != nil {
		return Result{}, err
	}
	defer func() { err = errors.Join(err, b.Close()) }()
	file, err := pullBundle(ctx, b, img.Identity().Platform)
	if err != nil {
		return Result{}, fmt.Errorf("bundle %s: %w", src, err)
	}
	return do(img, file)
}

func makeDisk(ctx context.Context, o DiskOptions, img upgrade.Image, step func(string)) (r Result, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("create disk image %s: %w", o.Out, err)
		}
	}()
	if o.Firmware, err = o.Firmware.ForPlatform(img.Identity().Platform); err != nil {
		return r, err
	}
	if err := img.Pull(ctx); err != nil {
		return r, err
	}
	s := sourceFromImage(img, o.bundle)
	r, o.Sizes.bundle = Result{Identity: s.identity, Bundle: s.bundle.version, Size: o.Size}, s.bundle.size
	if r.Size == 0 {
		r.Size = minDiskSize(s.size, o.Sizes)
	}
	r.Size = r.Size / mib * mib
	if r.Partitions, err = planLayout(r.Size, s.size, o.Sizes); err != nil {
		return r, err
	}
	err = writeAtomically(o.Out, 3*(img.Bytes()+img.Bytes()/32)+s.bundle.size+diskOverhead, func(file string) error {
		if err := createSparseFile(file, r.Size); err != nil {
			return err
		}
		w := writer{disk: file, source: s, config: o.Config, extraCmdline: o.ExtraCmdline, firmware: o.Firmware}
		return w.write(ctx, r, step, o.Progress)
	})
	return r, err
}

// diskOverhead is the disk space in bytes that journals and boot loaders need in a disk image. Inode tables take less
// than 1/32 of the slots' contents.
const diskOverhead = 128 * mib

// writeAtomically calls do to create a file in the directory OUT.partial, then renames the file to out. The directory
// is private because the configuration is secret, and it is always removed. On failure out is unchanged. The error is
// ENOSPC if the free space is less than the bytes argument, or if the file system fills up.
func writeAtomically(out string, bytes int64, do func(file string) error) (err error) {
	if info, err := os.Stat(out); err == nil && !info.Mode().IsRegular() {
		return fmt.Errorf("%w: refusing to replace anything but a regular file; use `muster os install IMAGE --device "+
			"DISK` to write to a disk",
			ErrNotAFile)
	}
	partial := out + ".partial"
	if err := os.RemoveAll(partial); err != nil { // left over from a killed run
		return err
	}
	if err := os.Mkdir(partial, 0o700); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(partial)) }()
	const hint = "choose an output file in another directory"
	if err := image.CheckSpace(filepath.Dir(partial), bytes, hint); err != nil {
		return err
	}
	file := filepath.Join(partial, "file")
	if err := do(file); err != nil {
		// Behind a loop device, a full file system shows up as an I/O error.
		if full := image.CheckSpace(filepath.Dir(partial), mib, hint); full != nil {
			err = fmt.Errorf("%w: %w", err, full)
		}
		return err
	}
	return durable.Rename(file, out)
}

// updateFile opens a disk or file, passes it to do, and syncs it.
func updateFile(path string, do func(*os.File) error) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	if err = do(f); err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// createSparseFile creates a sparse file of the given size.
func createSparseFile(path string, size int64) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(f.Truncate(size), f.Close())
}
