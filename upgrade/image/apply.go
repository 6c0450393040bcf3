package image

import (
	"archive/tar"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/upgrade/rootfs"
)

// applier is the target of a treeModel that writes layers to a directory.
type applier struct {
	root    *rootfs.Dir
	tree    *treeModel
	times   map[string]time.Time // directory mtimes; set last, because new entries change them
	onWrite func(n int)
	// skippedXattrs counts, by attribute name, the files whose attribute was skipped.
	skippedXattrs map[string]int
	behind        writeBehind
	sums          Sums
	layer         *layerReader // the current layer, if it tracks its offset
	sum           []byte       // hash of the last file that create wrote; nil if unknown
}

func newApplier(dir string, onWrite func(int)) (*applier, error) {
	root, err := rootfs.Open(dir)
	if err != nil {
		return nil, err
	}
	a := &applier{
		root: root, tree: newTreeModel(false), times: map[string]time.Time{}, onWrite: onWrite, skippedXattrs: map[string]int{},
		sums: Sums{},
	}
	a.tree.target = a
	return a, nil
}

func (a *applier) add(ctx context.Context, r io.Reader, layered bool, b *budget) error {
	a.layer, _ = r.(*layerReader)
	return a.tree.add(ctx, r, layered, b)
}

// finish sets the times of directories.
func (a *applier) finish() error {
	for _, name := range slices.Sorted(maps.Keys(a.times)) {
		parent, base, err := a.root.OpenParent(cmp.Or(name, "."), false)
		if err != nil {
			continue // removed by a later layer
		}
		if isDirectory(parent, base) {
			err = setTime(parent, base, a.times[name])
		}
		_ = unix.Close(parent)
		if err != nil {
			return fmt.Errorf("set time of %q: %w", sanitize.Truncate(name), err)
		}
	}
	return nil
}

func (a *applier) close() {
	a.behind.close()
	a.root.Close()
}

// write creates an entry at name, and any missing parent directories.
func (a *applier) write(name string, e *entry) error {
	for _, name := range e.skippedXattrs {
		a.skippedXattrs[name]++
	}
	parent, base, err := a.root.OpenParent(cmp.Or(name, "."), true)
	if err != nil {
		return err
	}
	defer unix.Close(parent)
	if e.Typeflag == tar.TypeDir {
		a.times[name] = e.ModTime
	}
	if e.Typeflag != tar.TypeDir || !isDirectory(parent, base) {
		if err := removeAll(parent, base); err != nil {
			return err
		}
		if err := a.create(parent, base, e); err != nil {
			return err
		}
	}
	if err := a.setMetadata(parent, base, e); err != nil {
		return err
	}
	return a.sums.record(parent, base, a.sum)
}

func (a *applier) link(name, existing string) error {
	from, last, err := a.root.OpenParent(existing, false)
	if err != nil {
		return err
	}
	defer unix.Close(from)
	to, base, err := a.root.OpenParent(name, true)
	if err != nil {
		return err
	}
	defer unix.Close(to)
	if err := removeAll(to, base); err != nil {
		return err
	}
	if err := unix.Linkat(from, last, to, base, 0); err != nil {
		return fmt.Errorf("hard link to %q: %w", sanitize.Truncate(existing), err)
	}
	return nil
}

func (a *applier) remove(name string) error {
	parent, base, err := a.root.OpenParent(name, false)
	if err != nil {
		return err
	}
	defer unix.Close(parent)
	return removeAll(parent, base)
}

func (a *applier) create(parent int, base string, e *entry) error {
	switch e.Typeflag {
	case tar.TypeDir:
		return unix.Mkdirat(parent, base, 0o700)
	case tar.TypeSymlink:
		return unix.Symlinkat(e.Linkname, parent, base)
	case tar.TypeChar, tar.TypeBlock, tar.TypeFifo:
		if min(e.Devmajor, e.Devminor) < 0 || e.Devmajor >= 1<<12 || e.Devminor >= 1<<20 {
			return fmt.Errorf("%w: device %d:%d", ErrMalformed, e.Devmajor, e.Devminor)
		}
		device := int(unix.Mkdev(uint32(e.Devmajor), uint32(e.Devminor)))
		return unix.Mknodat(parent, base, uint32(fileType(e.Typeflag)), device)
	}
	fd, err := unix.Openat(parent, base, unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return err
	}
	f := &writeBehindFile{writeBehind: &a.behind, f: os.NewFile(uintptr(fd), base)}
	sum := newFileSum(a.layer, e.Size)
	_, err = copyAll(io.MultiWriter(countingWriter{f, a.onWrite}, sum), e.content)
	a.sum = sum.sum()
	return errors.Join(err, f.Close())
}

// setMetadata sets an entry's owner, mode, attributes and time. The owner comes first, because chown clears setuid and
// file capabilities.
func (a *applier) setMetadata(parent int, base string, e *entry) error {
	if err := unix.Fchownat(parent, base, e.Uid, e.Gid, unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return fmt.Errorf("set owner %d:%d: %w", e.Uid, e.Gid, err)
	}
	if e.Typeflag != tar.TypeSymlink {
		if err := unix.Fchmodat(parent, base, uint32(e.Mode)&0o7777, 0); err != nil {
			return fmt.Errorf("set mode: %w", err)
		}
	}
	if err := a.setAttributes(parent, base, e); err != nil {
		return err
	}
	return setTime(parent, base, e.ModTime)
}

// setAttributes sets an entry's extended attributes. It counts and skips those that the file system rejects (on links,
// too long, or unsupported). Skipping is safe, because only file capabilities affect whether a binary works, and a
// slot's file system supports those.
func (a *applier) setAttributes(parent int, base string, e *entry) error {
	for _, key := range slices.Sorted(maps.Keys(e.PAXRecords)) {
		name, ok := strings.CutPrefix(key, xattrPrefix)
		if !ok {
			continue
		}
		err := unix.Lsetxattr(procPath(parent)+"/"+base, name, []byte(e.PAXRecords[key]), 0)
		if isAny(err, unix.EOPNOTSUPP, unix.EPERM, unix.EINVAL, unix.ENOSPC, unix.E2BIG, unix.ERANGE) {
			a.skippedXattrs[name]++
		} else if err != nil {
			return fmt.Errorf("set attribute %s: %w", sanitize.Truncate(name), err)
		}
	}
	return nil
}

// setTime sets the file's times to t, clamped to the range that every file system supports.
func setTime(parent int, base string, t time.Time) error {
	at := unix.Timespec{Sec: min(max(t.Unix(), 0), 1<<32), Nsec: int64(t.Nanosecond())}
	return unix.UtimesNanoAt(parent, base, []unix.Timespec{at, at}, unix.AT_SYMLINK_NOFOLLOW)
}

func procPath(fd int) string { return "/proc/self/fd/" + strconv.Itoa(fd) }

func isDirectory(parent int, base string) bool {
	var st unix.Stat_t
	err := unix.Fstatat(parent, base, &st, unix.AT_SYMLINK_NOFOLLOW)
	return err == nil && st.Mode&unix.S_IFMT == unix.S_IFDIR
}

// removeAll recursively removes base from the directory parent, if it exists.
func removeAll(parent int, base string) error {
	if err := unix.Unlinkat(parent, base, 0); err == nil || errors.Is(err, unix.ENOENT) { // fast path: nearly every entry is new
		return nil
	}
	dir, err := os.OpenRoot(procPath(parent))
	if err != nil {
		return err
	}
	defer dir.Close() // used only for lookups
	return dir.RemoveAll(base)
}

// clearDir removes everything in dir except lost+found.
func clearDir(dir string) error {
	found, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	var all error
	for _, d := range found {
		if d.Name() != lostAndFound {
			all = errors.Join(all, os.RemoveAll(filepath.Join(dir, d.Name())))
		}
	}
	return all
}

const lostAndFound = "lost+found"

type countingWriter struct {
	w       io.Writer
	onWrite func(int)
}

func (c countingWriter) Write(p []byte) (int, error) {
	n, err := c.w.Write(p)
	c.onWrite(n)
	return n, err
}
