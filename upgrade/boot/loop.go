package boot

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// mountLoop mounts the image file read-only. The loop device detaches itself with the last mount.
func mountLoop(file, target string) error {
	image, err := os.Open(file)
	if err != nil {
		return fmt.Errorf("open the image: %w", err)
	}
	defer image.Close()
	fstype, err := imageType(image)
	if err != nil {
		return fmt.Errorf("%s: %w", file, err)
	}
	loop, err := AttachLoop(image, os.O_RDONLY, unix.LoopInfo64{Flags: unix.LO_FLAGS_READ_ONLY})
	if err != nil {
		return fmt.Errorf("loop %s: %w", file, err)
	}
	defer loop.Close() // not before the mount, or autoclear detaches the device
	return mount(loop.Name(), target, fstype, "ro")
}

// loopSector is the sector size of every loop device, in bytes. It is set explicitly because, with direct I/O, newer
// kernels would use the sector size of the backing disk. With 4096-byte sectors they would not find the partition table
// of a disk image. The cost is that the kernel does not use direct I/O on such a backing disk.
const loopSector = 512

// The kernel offers the same free loop device to all callers until one has finished configuring it. The others wait.
const (
	loopAttempts   = 1000
	loopRetryDelay = 10 * time.Millisecond
)

// AttachLoop attaches f to a loop device, which detaches itself after its last close and unmount. mode is the device's
// open mode; info holds further flags and the range of the file. Direct I/O is used only for files on ext4. If another
// process takes the free device first, AttachLoop retries for about 10 seconds.
func AttachLoop(f *os.File, mode int, info unix.LoopInfo64) (*os.File, error) {
	info.Flags |= unix.LO_FLAGS_AUTOCLEAR
	// Overlayfs accepts direct I/O even if the underlying file system does not support it, and every read then fails.
	if on := new(unix.Statfs_t); unix.Fstatfs(int(f.Fd()), on) != nil || on.Type != unix.EXT4_SUPER_MAGIC {
		info.Flags &^= unix.LO_FLAGS_DIRECT_IO
	}
	copy(info.File_name[:len(info.File_name)-1], f.Name())
	control, err := openNode("/dev/loop-control", os.O_RDWR, unix.S_IFCHR, 10, 237)
	if err != nil {
		return nil, err
	}
	defer control.Close()
	for attempt := range loopAttempts {
		if attempt > 0 {
			time.Sleep(loopRetryDelay)
		}
		n, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
		if err != nil {
			return nil, fmt.Errorf("find a free loop device: %w", err)
		}
		loop, err := openNode(fmt.Sprintf("/dev/loop%d", n), mode, unix.S_IFBLK, 7, uint32(n))
		if errors.Is(err, unix.ENXIO) {
			continue // another process is detaching it
		}
		if err != nil {
			return nil, err
		}
		err = unix.IoctlLoopConfigure(int(loop.Fd()), &unix.LoopConfig{Fd: uint32(f.Fd()), Size: loopSector, Info: info})
		if err == nil {
			return loop, nil
		}
		_ = loop.Close() // nothing was written
		if !errors.Is(err, unix.EBUSY) {
			return nil, fmt.Errorf("configure %s: %w", loop.Name(), err)
		}
	}
	return nil, errors.New("every free loop device was claimed by another process")
}

// openNode opens a device, and creates its node if /dev lacks it. The kernel creates loop devices on demand, but a
// container has only the nodes that existed when it started.
func openNode(path string, mode int, kind, major, minor uint32) (*os.File, error) {
	f, err := os.OpenFile(path, mode, 0)
	if errors.Is(err, fs.ErrNotExist) {
		_ = unix.Mknod(path, kind|0o600, int(unix.Mkdev(major, minor))) // the open below reports any failure
		f, err = os.OpenFile(path, mode, 0)
	}
	return f, err
}
