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

// Everything for which the slots need root or another program. The short tests replace these.
var (
	mount        = mountExt4
	remount      = volume.reconfigure
	withLoop     = WithLoop
	runE2fsprogs = process.Run
)

// volume is a mounted file system.
type volume struct {
	device string
	mount  int // file descriptor
}

// mountExt4 creates a detached noatime mount of an ext4 file system. The mount is in no mount table, so systemd does
// not react to it. It is reachable only through this process's file descriptor, and disappears when the process exits
// for any reason. The options are mount(8) flags.
func mountExt4(device string, options ...string) (v volume, err error) {
	return mountAs("ext4", unix.MOUNT_ATTR_NOATIME, device, options...)
}

// mountAs is like mountExt4 for any file system type. The attributes are those of mount_setattr(2).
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

// dir returns the path of the mount for this process and its children. Its last element is a directory, not a link.
func (v volume) dir() string { return fmt.Sprintf("/proc/%d/fd/%d/.", os.Getpid(), v.mount) }

// path returns the path of a slot file, which need not exist.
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

// withVolume mounts the device, calls fn and unmounts it. Read-only mounts of the device elsewhere stay read-only.
func withVolume(device string, fn func(volume) error) (err error) {
	// Try read-only first: the kernel rejects a second mount whose mode differs, and a remount affects both.
	v, err := mount(device, "ro")
	if errors.Is(err, unix.EBUSY) { // already mounted read-write, by an upgrade or a user
		v, err = mount(device)
	}
	if err != nil {
		return fmt.Errorf("mount %s: %w", device, err)
	}
	defer func() { err = errors.Join(err, v.unmount()) }()
	return fn(v)
}

// writable calls fn with the file system writable. Afterwards it is read-only and its journal is checkpointed.
func (v volume) writable(ctx context.Context, fn func() error) (err error) {
	if err := remount(v, "rw"); err != nil {
		return fmt.Errorf("make %s writable: %w", v.device, err)
	}
	defer func() { err = errors.Join(err, v.syncReadOnly(ctx)) }()
	return fn()
}

// syncReadOnly flushes the file system and remounts it read-only, which checkpoints the journal.
func (v volume) syncReadOnly(ctx context.Context) error {
	if err := boot.SyncFS(v.dir()); err != nil {
		return fmt.Errorf("sync %s: %w", v.device, err)
	}
	if err := retryWhileBusy(ctx, func() error { return remount(v, "ro") }); err != nil {
		return fmt.Errorf("make %s read-only: %w", v.device, err)
	}
	return nil
}

// retryWhileBusy retries fn on EBUSY for up to 10 seconds. The kernel releases a loop device's file shortly after the
// unmount, and a child forked by another goroutine holds this process's files until it calls exec. Cancellation is
// ignored, so that no mount is leaked.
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

// checkpoint makes all writes visible to GRUB by calling syncReadOnly, and then remounts read-write.
func (v volume) checkpoint(ctx context.Context) error {
	if err := v.syncReadOnly(ctx); err != nil {
		return err
	}
	if err := remount(v, "rw"); err != nil {
		return fmt.Errorf("make %s writable: %w", v.device, err)
	}
	return nil
}

// WithSlot mounts the slot file while fn runs.
//
// It uses direct I/O. Otherwise the data would be cached twice, as files in the slot and as the slot file, and
// would evict the pods' page cache.
//
// A slot is unusable until it is complete, so write order does not matter (nobarrier). WithLoop flushes the disk once
// at the end. Every additional flush would delay etcd's writes to the same disk.
func WithSlot(path string, writable bool, fn func(dir string) error) error {
	return withLoop(path, writable, unix.LoopInfo64{Flags: unix.LO_FLAGS_DIRECT_IO}, func(device string) error {
		return withMount(device, writable, func(v volume) error { return fn(v.dir()) }, "nobarrier")
	})
}

// WithLoop attaches a file or disk, or the range of it given in info, to a loop device while fn runs. It flushes writes
// to the disk before it returns.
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
		// Detach explicitly instead of waiting for the last user to close the device.
		_ = unix.IoctlSetInt(int(loop.Fd()), unix.LOOP_CLR_FD, 0) // autoclear is the fallback
		err = errors.Join(err, loop.Close())
	}()
	return fn(loop.Name())
}

// WithMount mounts an ext4 file system read-write while fn runs. It returns ErrDamaged if it cannot be mounted.
func WithMount(device string, fn func(dir string) error) error {
	return withMount(device, true, func(v volume) error { return fn(v.dir()) })
}

func withMount(device string, writable bool, fn func(volume) error, options ...string) (err error) {
	option := "ro"
	if writable {
		option = "noinit_itable" // lazy inode table initialisation would write after the hashes are taken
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

// CheckMountSupport creates and mounts a small slot, so that callers can fail before they pull an image. It returns
// ErrNoMounts if this process lacks permission, as in most containers.
func CheckMountSupport(ctx context.Context) error {
	if os.Geteuid() != 0 { // mkfs may not even be in a non-root PATH
		return fmt.Errorf("%w: run this command as root", ErrNoMounts)
	}
	fd, err := unix.MemfdCreate("slot", unix.MFD_CLOEXEC)
	if err != nil {
		return err
	}
	f := os.NewFile(uintptr(fd), "slot")
	defer f.Close() // discards the file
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
