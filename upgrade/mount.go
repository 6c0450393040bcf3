package upgrade

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/upgrade/boot"
)

// volume is a mounted file system.
type volume struct {
	device string
	mount  int // file descriptor
}

// mount makes a mount of an ext4 file system that is in no mount table: what is open in this process leads to it, and
// it ends with the process, however that ends. systemd, which looks at every change of the table, has nothing to do.
// The options are flags of mount(8). Reading a file of the mount writes nothing (noatime).
func mount(device string, options ...string) (v volume, err error) {
	return mountAs("ext4", unix.MOUNT_ATTR_NOATIME, device, options...)
}

// mountAs does so for any file system. The attributes are of mount_setattr(2).
func mountAs(kind string, attributes int, device string, options ...string) (v volume, err error) {
	fs, err := unix.Fsopen(kind, unix.FSOPEN_CLOEXEC)
	if err != nil {
		return volume{}, err
	}
	defer unix.Close(fs)
	if err := unix.FsconfigSetString(fs, "source", device); err != nil {
		return volume{}, err
	}
	for _, option := range options {
		if err := unix.FsconfigSetFlag(fs, option); err != nil {
			return volume{}, err
		}
	}
	if err := unix.FsconfigCreate(fs); err != nil {
		return volume{}, err
	}
	fd, err := unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, attributes)
	return volume{device, fd}, err
}

// dir is the path of the mount, for this process and those that it starts. Its last element is a directory, not a link.
func (v volume) dir() string { return fmt.Sprintf("/proc/%d/fd/%d/.", os.Getpid(), v.mount) }

// path is where that slot is, or would be.
func (v volume) path(slot string) string { return filepath.Join(v.dir(), SlotFile(slot)) }

func (v volume) unmount() error { return unix.Close(v.mount) }

// reconfigure changes an option of the file system, as mount(8) with -o remount does.
func (v volume) reconfigure(option string) error {
	fs, err := unix.Fspick(v.mount, "", unix.FSPICK_CLOEXEC|unix.FSPICK_EMPTY_PATH)
	if err != nil {
		return err
	}
	defer unix.Close(fs)
	if err := unix.FsconfigSetFlag(fs, option); err != nil {
		return err
	}
	return unix.FsconfigReconfigure(fs)
}

// withVolume mounts the device, calls do and takes the mount away. A device that is mounted read-only
// elsewhere stays so there.
func withVolume(device string, fn func(volume) error) (err error) {
	// Read-only first: the kernel refuses a second mount that disagrees with the first, and a remount changes both.
	v, err := mount(device, "ro")
	if errors.Is(err, unix.EBUSY) { // it is writable elsewhere, for an upgrade or by hand
		v, err = mount(device)
	}
	if err != nil {
		return fmt.Errorf("mount %s: %w", device, err)
	}
	defer func() { err = errors.Join(err, v.unmount()) }()
	return fn(v)
}

// writable lets do write. Afterwards the file system is read-only and its journal written back.
func (v volume) writable(ctx context.Context, fn func() error) (err error) {
	if err := v.reconfigure("rw"); err != nil {
		return fmt.Errorf("make %s writable: %w", v.device, err)
	}
	defer func() { err = errors.Join(err, v.syncReadOnly(ctx)) }()
	return fn()
}

// syncReadOnly writes everything to its place, and makes the file system read-only.
func (v volume) syncReadOnly(ctx context.Context) error {
	if err := boot.SyncFS(v.dir()); err != nil {
		return fmt.Errorf("sync %s: %w", v.device, err)
	}
	if err := retryWhileBusy(ctx, func() error { return v.reconfigure("ro") }); err != nil {
		return fmt.Errorf("make %s read-only: %w", v.device, err)
	}
	return nil
}

// retryWhileBusy tries again for some seconds. The kernel lets go of a loop device's file shortly after its unmount, and a
// process that another goroutine starts holds this one's open files until it has become its program. An interrupt is no
// reason to leave a mount behind.
func retryWhileBusy(ctx context.Context, fn func() error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for {
		err := fn()
		if !errors.Is(err, unix.EBUSY) {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-tick.C:
		}
	}
}

// checkpoint is syncReadOnly, and writable again: what was written is where GRUB looks for it.
func (v volume) checkpoint(ctx context.Context) error {
	if err := v.syncReadOnly(ctx); err != nil {
		return err
	}
	if err := v.reconfigure("rw"); err != nil {
		return fmt.Errorf("make %s writable: %w", v.device, err)
	}
	return nil
}

// WithSlot mounts the slot file for as long as do runs.
func WithSlot(path string, writable bool, fn func(dir string) error) error {
	return withSlot(path, writable, func(v volume) error { return fn(v.dir()) })
}

// withSlot uses direct I/O. Without it every byte would be in memory twice, as a file of the slot and as a piece of the
// slot's file, and would push out what the machine's pods use.
//
// A slot is of no use until it is complete, so the order of its writes does not matter (nobarrier). WithLoop flushes
// the disk once at the end. Each flush more would hold up etcd's writes to the same disk.
func withSlot(path string, writable bool, fn func(volume) error) error {
	return WithLoop(path, writable, unix.LoopInfo64{Flags: unix.LO_FLAGS_DIRECT_IO}, func(device string) error {
		return withMount(device, writable, fn, "nobarrier")
	})
}

// WithLoop gives a file or a disk, or the piece of it that info names, a loop device for as long as do runs. What was
// written to the device is on the disk afterwards.
func WithLoop(path string, writable bool, info unix.LoopInfo64, fn func(device string) error) (err error) {
	mode := os.O_RDWR
	if !writable {
		mode, info.Flags = os.O_RDONLY, info.Flags|unix.LO_FLAGS_READ_ONLY
	}
	f, err := os.OpenFile(path, mode, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	loop, err := boot.AttachLoop(f, mode, info)
	if err != nil {
		return fmt.Errorf("loop %s: %w", path, err)
	}
	defer func() {
		if writable {
			err = errors.Join(err, loop.Sync())
		}
		// Detached while it is open: then it is detached now, not whenever its last user closes it.
		_ = unix.IoctlSetInt(int(loop.Fd()), unix.LOOP_CLR_FD, 0) // autoclear does it otherwise
		err = errors.Join(err, loop.Close())
	}()
	return fn(loop.Name())
}

// WithMount mounts an ext4 for as long as do runs. ErrDamaged: it cannot be mounted.
func WithMount(device string, writable bool, fn func(dir string) error) error {
	return withMount(device, writable, func(v volume) error { return fn(v.dir()) })
}

func withMount(device string, writable bool, fn func(volume) error, options ...string) (err error) {
	option := "ro"
	if writable {
		option = "noinit_itable" // the background task that clears inode tables would write after hashes were taken
	}
	v, err := mount(device, append(options, option)...)
	if err != nil && !errors.Is(err, unix.EPERM) {
		err = fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	if err != nil {
		return fmt.Errorf("mount %s: %w", device, err)
	}
	defer func() {
		if writable {
			// Make the file system read-only before the unmount. A process that another goroutine has just forked may
			// hold the mount for a moment, and the disk must be complete by now.
			err = errors.Join(err, v.syncReadOnly(context.Background()))
		}
		err = errors.Join(err, v.unmount())
	}()
	return fn(v)
}

// CheckMountSupport makes and mounts a small slot, before anybody waits for an image: most containers may not. ErrNoMounts: neither
// may this process.
func CheckMountSupport(ctx context.Context) error {
	if os.Geteuid() != 0 { // who is not root may not even find mkfs
		return fmt.Errorf("%w: only root may use them", ErrNoMounts)
	}
	fd, err := unix.MemfdCreate("slot", unix.MFD_CLOEXEC)
	if err != nil {
		return err
	}
	f := os.NewFile(uintptr(fd), "slot")
	defer f.Close() // gone with it
	path := fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), fd)
	if err := f.Truncate(mib); err != nil {
		return err
	}
	if err := process.Run(ctx, "mkfs.ext4", "-q", "-F", "-O", slotFeatures, path); err != nil {
		return err
	}
	if err := WithSlot(path, false, func(string) error { return nil }); err != nil {
		return fmt.Errorf("%w: %w", ErrNoMounts, err)
	}
	return nil
}
