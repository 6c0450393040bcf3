package datadisk

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/upgrade/boot"
)

// deviceOf returns the number of the device that holds dir, or 0 if dir cannot be examined.
func deviceOf(dir string) uint64 {
	var stat unix.Stat_t
	_ = unix.Stat(dir, &stat)
	return stat.Dev
}

// uuidAt returns the UUID of the disk that holds dir, or "" if it is gone.
func uuidAt(dir string) string { return uuidOf(backingDevice(host.BlockDevice(deviceOf(dir)))) }

// backingDevice returns the device file for a link in sysfs, or "" if there is none. For a mapping it returns the
// device below, because the mapping outlives a disconnected disk.
func backingDevice(sys string) string {
	if below, _ := os.ReadDir(sys + "/slaves"); len(below) == 1 { // a partition has no such directory
		return "/dev/" + below[0].Name()
	}
	target, err := os.Readlink(sys)
	if err != nil {
		return ""
	}
	return "/dev/" + filepath.Base(target)
}

// grow extends the file system that is mounted on dir, if its disk has been enlarged.
func grow(dir string) error {
	// The file system must not reach the last sector, where the contents of a file could pass for a marker. ext4 would
	// drop a short last block group, and so never have the wanted size.
	const blockGroup = 128 * mib
	usable := func(size uint64) uint64 { return (size - mib) / blockGroup * blockGroup }
	volume, err := os.Readlink(host.BlockDevice(deviceOf(dir)))
	if err == nil {
		_, err = boot.GrowFileSystem("/dev/"+filepath.Base(volume), dir, usable, func() {})
	}
	return err
}

// unmount also removes dir, which unmounts it in the mount namespaces that were created meanwhile.
func unmount(dir string) error { return cmp.Or(unix.Unmount(dir, 0), os.Remove(dir)) }

// hasFiles reports whether dir has any entry, or is unreadable. Even an empty directory may be a volume.
func hasFiles(dir string) bool {
	entries, err := os.ReadDir(dir)
	return len(entries) > 0 || (err != nil && !errors.Is(err, os.ErrNotExist))
}

func removeFiles(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, entry := range entries {
		err = errors.Join(err, os.RemoveAll(filepath.Join(dir, entry.Name())))
	}
	return err
}

func isImmutable(dir string) bool {
	var stat unix.Statx_t
	return unix.Statx(unix.AT_FDCWD, dir, 0, 0, &stat) == nil && stat.Attributes&unix.STATX_ATTR_IMMUTABLE != 0
}

// setImmutable is chattr(1) with +i or -i. Not even root can create a file in an immutable directory. Unlike a read-only
// mount, that holds from the first moment of every boot, and without the agent.
func setImmutable(dir string, immutable bool) error {
	if isImmutable(dir) == immutable {
		return nil
	}
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()            // read-only
	const immutableFlag = 0x10 // FS_IMMUTABLE_FL
	flags, err := unix.IoctlGetUint32(int(f.Fd()), unix.FS_IOC_GETFLAGS)
	if err == nil {
		err = unix.IoctlSetPointerInt(int(f.Fd()), unix.FS_IOC_SETFLAGS, int(flags^immutableFlag))
	}
	if err != nil {
		return fmt.Errorf("change the immutable attribute of %s: %w", dir, err)
	}
	return f.Sync()
}
