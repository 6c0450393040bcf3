package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/internal/process"
	initramfs "github.com/muster-edge/muster/upgrade/boot"
)

// From linux/fs.h and linux/ext4.h.
const (
	ioctlFreeze        = 0xc0045877
	ioctlThaw          = 0xc0045878
	ioctlShutdown      = 0x8004587d
	shutdownNoLogFlush = 2 // writes neither dirty pages nor the journal
)

// releaseTimeout bounds the wait for the last user of an unmounted file system.
const releaseTimeout = 5 * time.Second

// errForeignFilesystem means that a directory is not the mount of the lab's image, and so may belong to the host.
var errForeignFilesystem = errors.New("the lab did not create this file system")

// filesystem is an ext4 file system in a sparse image, which the lab mounts on dir.
type filesystem struct {
	image, dir string
	size       int64 // bytes
}

// checkLoopDevices returns why this host cannot provide a [filesystem]. It only reads the given file.
func checkLoopDevices(file string) error {
	if _, err := exec.LookPath("mkfs.ext4"); err != nil {
		return err
	}
	f, err := os.Open(file)
	if err != nil {
		return err
	}
	defer f.Close()
	loop, err := initramfs.AttachLoop(f, os.O_RDONLY, unix.LoopInfo64{Flags: unix.LO_FLAGS_READ_ONLY})
	if err != nil {
		return err
	}
	return loop.Close()
}

// create mounts an empty file system.
func (f filesystem) create(ctx context.Context) error {
	err := errors.Join(os.MkdirAll(f.dir, 0o755), os.RemoveAll(f.image), os.WriteFile(f.image, nil, 0o600),
		os.Truncate(f.image, f.size))
	if err != nil {
		return err
	}
	// With these options, formatting writes only a few blocks.
	err = process.Run(ctx, "mkfs.ext4", "-q", "-F", "-b", "4096", "-O", "^resize_inode,sparse_super2",
		"-E", "lazy_itable_init,lazy_journal_init,nodiscard,num_backup_sb=0", f.image)
	if err != nil {
		return err
	}
	if err := f.mount(); err != nil {
		return err
	}
	return os.Remove(filepath.Join(f.dir, "lost+found"))
}

// mount replays the journal, if necessary. The image stands for the storage medium, so the host need not flush it to its
// own disk (barrier=0).
func (f filesystem) mount() error {
	if err := os.MkdirAll(f.dir, 0o755); err != nil {
		return err
	}
	image, err := os.OpenFile(f.image, os.O_RDWR|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer image.Close()
	loop, err := initramfs.AttachLoop(image, os.O_RDWR, unix.LoopInfo64{})
	if err != nil {
		return fmt.Errorf("attach %s to a loop device: %w", f.image, err)
	}
	defer loop.Close() // the mount holds its own reference
	return mount(loop.Name(), f.dir, "ext4", unix.MS_NOATIME, "errors=remount-ro,noinit_itable,barrier=0")
}

// withRoot calls use with a descriptor of the file system's root, and its device's directory in sysfs. Every fault must
// go through it: it verifies the descriptor itself, so no change of the mount point can direct one at the host.
func (f filesystem) withRoot(use func(fd int, device string) error) error {
	fd, err := unix.Open(f.dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("%s: %w: %w", f.dir, errForeignFilesystem, err)
	}
	defer unix.Close(fd)
	var stat unix.Stat_t
	if err := unix.Fstat(fd, &stat); err != nil {
		return fmt.Errorf("%s: %w", f.dir, err)
	}
	device := host.BlockDevice(stat.Dev)
	if !f.isAttachedTo(device) {
		return fmt.Errorf("%s: %w", f.dir, errForeignFilesystem)
	}
	if err := use(fd, device); err != nil {
		return fmt.Errorf("%s: %w", f.dir, err)
	}
	return nil
}

// isAttachedTo reports whether the device with this directory in sysfs is a loop device for the image.
func (f filesystem) isAttachedTo(device string) bool {
	dir, err := filepath.EvalSymlinks(filepath.Dir(f.image))
	if err != nil {
		return false
	}
	text, _ := os.ReadFile(device + "/loop/backing_file") // other devices have none
	backing := strings.TrimSuffix(strings.TrimSuffix(string(text), "\n"), " (deleted)")
	return backing == filepath.Join(dir, filepath.Base(f.image))
}

func (f filesystem) ioctl(request uint, value int) error {
	return f.withRoot(func(fd int, _ string) error { return unix.IoctlSetPointerInt(fd, request, value) })
}

func (f filesystem) sync() error {
	return f.withRoot(func(fd int, _ string) error { return unix.Syncfs(fd) })
}

// shutDown drops all unsynced writes, and makes further ones fail until the next mount.
func (f filesystem) shutDown() error { return f.ioctl(ioctlShutdown, shutdownNoLogFlush) }

// freeze blocks all writes. A blocked writer cannot be killed.
func (f filesystem) freeze() error { return f.ioctl(ioctlFreeze, 0) }

// thaw does nothing unless the file system is mounted and frozen.
func (f filesystem) thaw() error {
	err := f.ioctl(ioctlThaw, 0)
	if errors.Is(err, unix.EINVAL) || errors.Is(err, errForeignFilesystem) {
		return nil
	}
	return err
}

// waitReleased returns once the unmounted image can be mounted again. If something still uses the old mount, such as a
// shell's working directory, it replaces the image with a copy: two mounts of one file would corrupt it.
func (f filesystem) waitReleased(ctx context.Context) error {
	devices, _ := filepath.Glob("/sys/block/loop*") // the pattern is constant
	waitCtx, cancel := context.WithTimeout(ctx, releaseTimeout)
	defer cancel()
	for _, device := range devices {
		for f.isAttachedTo(device) {
			if process.Sleep(waitCtx, pollInterval/10) != nil {
				return f.replaceImage(ctx)
			}
		}
	}
	return nil
}

func (f filesystem) replaceImage(ctx context.Context) error {
	fresh, old := f.image+".new", f.image+".old"
	if err := copyExactly(ctx, f.image, fresh); err != nil {
		return err
	}
	// The old loop device follows its file to the other name.
	return errors.Join(os.Rename(f.image, old), os.Rename(fresh, f.image), os.Remove(old))
}

// fill allocates all free space to a file without a name, until that is closed. The image stays sparse.
func (f filesystem) fill() (filler *os.File, err error) {
	err = f.withRoot(func(root int, _ string) error {
		fd, err := unix.Openat(root, ".", unix.O_TMPFILE|unix.O_WRONLY|unix.O_CLOEXEC, 0o600)
		if err != nil {
			return err
		}
		var size int64
		for chunk := int64(1 << 30); chunk >= 4096; {
			switch err := unix.Fallocate(fd, 0, size, chunk); {
			case err == nil:
				size += chunk
			case errors.Is(err, unix.ENOSPC):
				chunk /= 2
			case !errors.Is(err, unix.EINTR):
				return errors.Join(err, unix.Close(fd))
			}
		}
		filler = os.NewFile(uintptr(fd), f.dir)
		return nil
	})
	return filler, err
}
