package upgrade

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/contract"
	"github.com/muster-edge/muster/upgrade/image"
)

const (
	slotFeatures = "none,ext_attr,resize_inode,dir_index,filetype,extent,64bit,flex_bg," +
		"sparse_super,large_file,huge_file,dir_nlink,extra_isize,metadata_csum"
	// Ext4Features is the mkfs.ext4 -O list for every file system that the boot loader reads. It is explicit because
	// the defaults of a newer mkfs may be unknown to a GRUB installed years earlier.
	Ext4Features = slotFeatures + ",has_journal"
)

// Image is the source of a slot. *image.Image implements it.
type Image interface {
	Identity() image.Identity
	// Reuse offers local trees whose files need not be downloaded. They remain available until Unpack returns.
	Reuse(trees ...image.Tree)
	Pull(ctx context.Context) error
	Bytes() int64
	// IsMeasured reports whether Bytes is exact rather than an estimate.
	IsMeasured() bool
	Unpack(ctx context.Context, dir string, progress func(image.Progress)) error
	// Sums returns the hashes of the files that Unpack wrote. Other files must be read to be hashed.
	Sums() image.Sums
}

// SlotOptions configures how a slot file is written.
type SlotOptions struct {
	Name     string                                           // step name in CopySlot's progress reports
	Size     int64                                            // bytes; 0 is SlotSize of the image
	Check    func(tree, platform string) []contract.Violation // contract.Check, unless the caller has run it; may be nil
	Progress func(image.Progress)                             // may be nil
	Step     func(name string)                                // called after each durable step; may be nil
}

func (o *SlotOptions) step(name string) {
	if o.Step != nil {
		o.Step(name)
	}
}

func (o *SlotOptions) progress(p image.Progress) {
	if o.Progress != nil {
		o.Progress(p)
	}
}

// WriteSlot writes an image to a new slot file at path, syncs it and verifies it against its hashes. It adds ImageDir,
// and changes none of the image's files. The parent directory is not synced. On failure, nothing is left at path.
//
// Errors are ErrNoSpace, ErrContract, ErrDamaged, and those of package image.
func WriteSlot(ctx context.Context, img Image, path string, o SlotOptions) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("write %s: %w", filepath.Base(path), err)
		}
	}()
	if err := img.Pull(ctx); err != nil {
		return err
	}
	if err := allocate(path, cmp.Or(o.Size, SlotSize(img.Bytes()))); err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, os.Remove(path))
		}
	}()
	o.step("allocate slot")
	// No journal, because a slot is never modified. No discard, which would release the preallocated blocks. The hashes
	// cover contents; metadata checksums cover names, modes and links. Below 512 MiB, mkfs would choose 1 KiB blocks,
	// which quadruple the kernel's work.
	err = runE2fsprogs(ctx, "mkfs.ext4", "-q", "-F", "-O", slotFeatures, "-b", "4096", "-m", "0",
		"-E", "nodiscard", path)
	if err != nil {
		return err
	}
	o.step("make file system")
	err = WithSlot(path, true, func(dir string) error {
		err := img.Unpack(ctx, dir, func(p image.Progress) {
			o.progress(p)
			o.step("write chunk")
		})
		if err != nil {
			return err
		}
		for _, n := range contract.Notes(dir, boot.BootedLayout()) {
			o.progress(image.Progress{Step: n.String()})
		}
		if o.Check != nil {
			if missing := o.Check(dir, img.Identity().Platform); len(missing) > 0 {
				return newContractError(missing)
			}
		}
		return writeMetadata(ctx, dir, img.Identity(), img.Sums())
	})
	if err != nil {
		return err
	}
	o.step("unmount slot")
	if err := durable.Sync(path); err != nil {
		return err
	}
	o.step("sync slot")
	o.progress(image.Progress{Step: "verify slot", Total: img.Bytes()})
	return VerifySlot(ctx, path)
}

// CopySlot copies a slot file to the new file to, and verifies the copy, which may not be used for years. The parent
// directory is not synced. On failure, a partial file may remain.
func CopySlot(ctx context.Context, from, to string, o SlotOptions) error {
	source, err := os.Open(from)
	if err != nil {
		return err
	}
	defer source.Close() // read-only
	info, err := source.Stat()
	if err != nil {
		return err
	}
	if err := allocate(to, info.Size()); err != nil {
		return err
	}
	target, err := os.OpenFile(to, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	err = copySparse(ctx, source, target, info.Size(), o)
	if err = errors.Join(err, target.Sync(), target.Close()); err != nil {
		return err
	}
	o.step("sync slot")
	o.progress(image.Progress{Step: "verify slot"})
	return VerifySlot(ctx, to)
}

// copySparse punches holes for runs of zeros, which saves space in a disk image. Unwritten extents would not work: the
// kernel reads them as zeros, but GRUB reads the stale disk contents.
func copySparse(ctx context.Context, from io.ReaderAt, to *os.File, size int64, o SlotOptions) error {
	chunk, empty := make([]byte, 64<<10), make([]byte, 64<<10)
	for at := int64(0); at < size; {
		n, err := from.ReadAt(chunk[:min(int64(len(chunk)), size-at)], at)
		if n == 0 {
			return err
		}
		if bytes.Equal(chunk[:n], empty[:n]) {
			err = unix.Fallocate(int(to.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, at, int64(n))
		} else {
			_, err = to.WriteAt(chunk[:n], at)
		}
		if err != nil {
			return err
		}
		if at += int64(n); at%(32*mib) != 0 && at < size {
			continue
		}
		// Sync periodically. Otherwise dirty pages pile up, and progress stalls for minutes at the end.
		if err := errors.Join(ctx.Err(), to.Sync()); err != nil {
			return err
		}
		o.progress(image.Progress{Step: o.Name, Done: at, Total: size})
		o.step("write chunk")
	}
	return nil
}

// VerifySlot mounts a slot and compares every file with the stored hashes. It returns ErrDamaged on a mismatch.
func VerifySlot(ctx context.Context, path string) error {
	// Drop the page cache: a read must come from the disk.
	if f, err := os.Open(path); err == nil {
		_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED) // best effort
		_ = f.Close()                                           // read-only
	}
	err := WithSlot(path, false, func(dir string) error { return verifyTree(ctx, dir) })
	if err != nil {
		return fmt.Errorf("verify %s: %w", filepath.Base(path), err)
	}
	return nil
}

// ReadSlot returns the identity in a slot file.
func ReadSlot(path string) (id image.Identity, err error) {
	err = WithSlot(path, false, func(dir string) error {
		id, err = readIdentity(dir)
		return err
	})
	if err != nil {
		return image.Identity{}, fmt.Errorf("read identity of %s: %w", filepath.Base(path), err)
	}
	return id, nil
}

func readIdentity(tree string) (id image.Identity, err error) {
	err = durable.ReadJSON(filepath.Join(tree, ImageDir, fileImage), &id)
	if err == nil && id.ID == "" {
		err = errors.New("no image ID")
	}
	if err != nil {
		return image.Identity{}, fmt.Errorf("%w: identity: %w", ErrDamaged, err)
	}
	return id, nil
}

func newContractError(missing []contract.Violation) error {
	var list []string
	for _, m := range missing {
		list = append(list, m.String())
	}
	return contractError(strings.Join(list, "; "))
}

// allocate creates the file and preallocates its blocks, to detect a full disk before anything is written.
func allocate(path string, size int64) error {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	err = unix.Fallocate(int(f.Fd()), 0, 0, size)
	if errors.Is(err, unix.ENOSPC) {
		err = fmt.Errorf("%w: %d MiB required", ErrNoSpace, size/mib)
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return errors.Join(err, os.Remove(path))
	}
	return nil
}

// writeMetadata writes identity and hashes into the tree.
func writeMetadata(ctx context.Context, tree string, id image.Identity, cached image.Sums) error {
	root, err := os.OpenRoot(tree) // links in the image must not escape it
	if err != nil {
		return err
	}
	defer root.Close() // used only for lookups
	if err := root.MkdirAll(ImageDir, 0o755); err != nil {
		return err
	}
	all, err := hashTree(ctx, tree, cached)
	if err != nil {
		return err
	}
	bootFiles := slices.DeleteFunc(slices.Clone(all), func(line string) bool {
		return hashLinePath(line) != fileKernel && hashLinePath(line) != fileInitrd
	})
	if len(bootFiles) != 2 {
		return contractError(fmt.Sprintf("%s or %s is missing", fileKernel, fileInitrd))
	}
	// Drop characters that could terminate the string or the line in a GRUB script.
	version := strings.Map(func(r rune) rune {
		if r < ' ' || strings.ContainsRune("\"$\\`", r) {
			return '_'
		}
		return r
	}, id.Version)
	cmdline, err := contract.Cmdline(tree)
	if err != nil {
		return contractError("kernel arguments: " + err.Error())
	}
	script := fmt.Sprintf("set image_id=%s\nset image_version=\"%s\"\n", id.ID, version)
	if cmdline != "" {
		script += "set image_cmdline='" + cmdline + "'\n"
	}
	id.FeatureLevel = featureLevel(tree)
	description, err := json.Marshal(id)
	if err != nil {
		return err
	}
	for name, content := range map[string]string{
		fileGRUB:   script,
		fileImage:  string(description) + "\n",
		fileBoot:   joinLines(bootFiles),
		fileHashes: joinLines(all),
	} {
		if err := root.WriteFile(filepath.Join(ImageDir, name), []byte(content), 0o644); err != nil {
			return err
		}
	}
	return nil
}
