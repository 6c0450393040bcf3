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
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/upgrade/contract"
	"github.com/muster-edge/muster/upgrade/image"
	"github.com/muster-edge/muster/upgrade/rootfs"
)

const (
	slotFeatures = "none,ext_attr,resize_inode,dir_index,filetype,extent,64bit,flex_bg," +
		"sparse_super,large_file,huge_file,dir_nlink,extra_isize,metadata_csum"
	// Ext4Features of every ext4 that the boot loader reads (mkfs.ext4 -O): named, for those that a newer mkfs chooses by
	// itself may be unknown to the GRUB that was installed years before.
	Ext4Features = slotFeatures + ",has_journal"
)

// Image is what a slot is made from; *image.Image is one.
type Image interface {
	Identity() image.Identity
	// Reuse names trees from which the image may take what it has, too. They are there until Unpack has ended.
	Reuse(trees ...image.Tree)
	Pull(ctx context.Context) error
	Bytes() int64
	// IsMeasured says that Bytes is no guess.
	IsMeasured() bool
	Unpack(ctx context.Context, dir string, progress func(image.Progress)) error
	// Sums returns the hashes of the files that Unpack has written. Other files are read for theirs.
	Sums() image.Sums
}

// SlotOptions say how a slot file is made.
type SlotOptions struct {
	Name     string                                           // of the step that CopySlot tells its progress of
	Size     int64                                            // bytes; 0 is SlotSize of the image
	Check    func(tree, platform string) []contract.Violation // contract.Check, for whoever has not called it; may be nil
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

// WriteSlot makes the slot file of an image at path, which must not exist, and reads it back: when it returns, the
// file's bytes are on the disk and what its hashes say. What the image has of another machine is put right
// (contract.Tidy). The folder is not synced. When it fails nothing is left at path.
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
	// No journal: nothing ever writes to a slot. No discard: the blocks are ours now, and a full disk was found out.
	// The hashes are of contents; names, modes and links have the checksums of the file system.
	// Below 512 MiB mkfs would choose blocks of 1 KiB, which cost the kernel four times the work.
	err = process.Run(ctx, "mkfs.ext4", "-q", "-F", "-O", slotFeatures, "-b", "4096", "-m", "0", "-E", "nodiscard", path)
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
		notes, err := contract.Tidy(dir, img.Sums())
		if err != nil {
			return err
		}
		for _, n := range notes {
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
	o.progress(image.Progress{Step: "read back", Total: img.Bytes()})
	return VerifySlot(ctx, path)
}

// CopySlot makes the slot file `to`, which must not exist, what `from` is, and reads the copy back: it may be years until
// somebody needs it. The folder is not synced. When it fails something may be left at `to`.
func CopySlot(ctx context.Context, from, to string, o SlotOptions) error {
	source, err := os.Open(from)
	if err != nil {
		return err
	}
	defer source.Close() // only read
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
	o.progress(image.Progress{Step: "read back"})
	return VerifySlot(ctx, to)
}

// copySparse makes holes where nothing is: they take no room in a disk image. What is only allocated would not do: the
// kernel reads it as empty, and GRUB as whatever was on the disk there.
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
		// Else all is in memory at once, and the progress stands still for minutes.
		if err := errors.Join(ctx.Err(), to.Sync()); err != nil {
			return err
		}
		o.progress(image.Progress{Step: o.Name, Done: at, Total: size})
		o.step("write chunk")
	}
	return nil
}

// VerifySlot reads every file of a slot through a mount of its own and compares it with the hashes in it (ErrDamaged).
func VerifySlot(ctx context.Context, path string) error {
	// Drop the page cache: a read must come from the disk.
	if f, err := os.Open(path); err == nil {
		_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED) // without it the check is only weaker
		_ = f.Close()                                           // only read
	}
	err := WithSlot(path, false, func(dir string) error { return verifyTree(ctx, dir) })
	if err != nil {
		return fmt.Errorf("read %s back: %w", filepath.Base(path), err)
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
	data, err := os.ReadFile(filepath.Join(tree, ImageDir, fileImage))
	if err == nil {
		err = json.Unmarshal(data, &id)
	}
	if err == nil && id.ID == "" {
		err = errors.New("no id")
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

// allocate makes the file with all its blocks, so that a full disk is found out before anything is written.
func allocate(path string, size int64) error {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	err = unix.Fallocate(int(f.Fd()), 0, 0, size)
	if errors.Is(err, unix.ENOSPC) {
		err = fmt.Errorf("%w: %d MiB wanted", ErrNoSpace, size/mib)
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return errors.Join(err, os.Remove(path))
	}
	return nil
}

// featureLevel is what an image says that its muster knows (muster features), 0 when it says nothing that makes sense.
func featureLevel(tree string) int {
	data, err := rootfs.ReadFile(tree, fileFeatures, 16)
	if err != nil {
		return 0
	}
	level, err := strconv.Atoi(string(bytes.TrimSpace(data)))
	if err != nil || level < 0 {
		return 0
	}
	return level
}

// writeMetadata writes identity and hashes into the tree.
func writeMetadata(ctx context.Context, tree string, id image.Identity, cached image.Sums) error {
	root, err := os.OpenRoot(tree) // a link in the image must not lead out of it
	if err != nil {
		return err
	}
	defer root.Close() // only names are looked up in it
	if err := root.MkdirAll(ImageDir, 0o755); err != nil {
		return err
	}
	all, err := hashTree(ctx, tree, cached)
	if err != nil {
		return err
	}
	boot := slices.DeleteFunc(slices.Clone(all), func(line string) bool {
		return hashLinePath(line) != fileKernel && hashLinePath(line) != fileInitrd
	})
	if len(boot) != 2 {
		return contractError(fmt.Sprintf("no %s or no %s", fileKernel, fileInitrd))
	}
	// Leave out characters that could end the string or the line in GRUB's language.
	version := strings.Map(func(r rune) rune {
		if r < ' ' || strings.ContainsRune("\"$\\`", r) {
			return '_'
		}
		return r
	}, id.Version)
	id.FeatureLevel = featureLevel(tree)
	description, err := json.Marshal(id)
	if err != nil {
		return err
	}
	for name, content := range map[string]string{
		fileGRUB:   fmt.Sprintf("set image_id=%s\nset image_version=\"%s\"\n", id.ID, version),
		fileImage:  string(description) + "\n",
		fileBoot:   joinLines(boot),
		fileHashes: joinLines(all),
	} {
		if err := root.WriteFile(filepath.Join(ImageDir, name), []byte(content), 0o644); err != nil {
			return err
		}
	}
	return nil
}
