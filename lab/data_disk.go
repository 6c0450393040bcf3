package lab

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/host"
)

// dataDisk is a node's counterpart of COS_PERSISTENT and COS_OEM. The second is mounted inside the first.
type dataDisk struct{ persistent, oem filesystem }

func (l *Lab) dataDisk(name string) dataDisk {
	dir := l.NodeDir(name)
	return dataDisk{
		persistent: filesystem{image: dir + "-persistent.img", dir: dir, size: 16 << 30},
		oem:        filesystem{image: dir + "-oem.img", dir: filepath.Join(dir, "oem"), size: 64 << 20},
	}
}

func (d dataDisk) each(do func(filesystem) error) error {
	if err := do(d.persistent); err != nil {
		return err
	}
	return do(d.oem)
}

func (d dataDisk) create(ctx context.Context) error {
	if err := d.unmount(); err != nil { // left by a command that was killed
		return err
	}
	return d.each(func(f filesystem) error { return f.create(ctx) })
}

// unmount discards unsynced writes. It does nothing unless the disk is mounted.
func (d dataDisk) unmount() error {
	if err := d.thaw(); err != nil {
		return err
	}
	_ = d.oem.shutDown() // it may not be mounted
	if err := d.persistent.shutDown(); errors.Is(err, errForeignFilesystem) {
		return nil
	} else if err != nil {
		return err
	}
	dir := d.persistent.dir
	if err := unix.Unmount(dir, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW); err != nil {
		return fmt.Errorf("unmount %s: %w", dir, err)
	}
	// Removing a mount point also unmounts the copies that other mount namespaces have inherited (mount_namespaces(7)).
	_ = os.Remove(dir) // otherwise waitReleased copies the image
	return nil
}

func (d dataDisk) remount(ctx context.Context) error {
	if err := d.unmount(); err != nil {
		return err
	}
	if err := d.each(func(f filesystem) error { return f.waitReleased(ctx) }); err != nil {
		return err
	}
	return d.each(filesystem.mount)
}

// prepareBoot syncs what the host has written while the node was off, or else completes an interrupted power cut.
func (d dataDisk) prepareBoot(ctx context.Context) error {
	if d.each(filesystem.sync) == nil {
		return nil
	}
	return d.remount(ctx)
}

// eachDataDisk finds the disks by their mount points, because the lab's state may be lost.
func (l *Lab) eachDataDisk(do func(dataDisk) error) (err error) {
	entries, _ := os.ReadDir(filepath.Join(l.dir, "nodes")) // there may be none
	for _, entry := range entries {
		if _, isNode := nodeNumber(entry.Name()); isNode {
			err = errors.Join(err, do(l.dataDisk(entry.Name())))
		}
	}
	return err
}

// ErrNoDataDisks means that the nodes keep their data in plain directories of the host.
var ErrNoDataDisks = errors.New("this lab has no loop devices, so its power cuts keep unsynced writes")

// CheckDataDisks returns [ErrNoDataDisks] unless the nodes have file systems of their own.
func (l *Lab) CheckDataDisks() error {
	s, err := loadState(l.dir)
	if err == nil && !s.HasDataDisks {
		return ErrNoDataDisks
	}
	return err
}

func (l *Lab) withDataDisk(ctx context.Context, name string, do func(dataDisk) error) error {
	return l.updateNode(ctx, name, func(s *state, n *node) error {
		if !s.HasDataDisks {
			return ErrNoDataDisks
		}
		return do(l.dataDisk(n.Name))
	})
}

// FreezeDisk blocks every write to a node's disk, until [Lab.ThawDisk] or the node is powered off.
func (l *Lab) FreezeDisk(ctx context.Context, name string) error {
	return l.withDataDisk(ctx, name, func(d dataDisk) error { return d.each(filesystem.freeze) })
}

// ThawDisk ends [Lab.FreezeDisk].
func (l *Lab) ThawDisk(ctx context.Context, name string) error {
	return l.withDataDisk(ctx, name, dataDisk.thaw)
}

func (d dataDisk) thaw() error { return d.each(filesystem.thaw) }

// FillDisk takes all free space of a node except that in /oem, until filler is closed or the power is cut.
func (l *Lab) FillDisk(ctx context.Context, name string) (filler io.Closer, err error) {
	err = l.withDataDisk(ctx, name, func(d dataDisk) (err error) {
		filler, err = d.persistent.fill()
		return err
	})
	return filler, err
}

// SyncDisk writes a node's dirty pages, and returns a counter of the bytes that its disk has written. Counters are
// comparable until the next power cut.
func (l *Lab) SyncDisk(ctx context.Context, name string) (written uint64, err error) {
	count := func(fd int, device string) error {
		if err := unix.Syncfs(fd); err != nil {
			return err
		}
		bytes, err := host.BytesWritten(device)
		written += bytes
		return err
	}
	err = l.withDataDisk(ctx, name, func(d dataDisk) error {
		return d.each(func(f filesystem) error { return f.withRoot(count) })
	})
	return written, err
}
