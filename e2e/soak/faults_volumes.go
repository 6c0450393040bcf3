package soak

import (
	"context"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// lockVolume makes a machine's database volume refuse writes, while the rest of its disk works. A remount cannot do
// that, because PostgreSQL keeps files open for writing. On ext4, the immutable attribute also applies to those.
func (s *soak) lockVolume(context.Context) (faults []fault, _ error) {
	for _, machine := range s.machines() {
		volumes, _ := filepath.Glob(s.NodeDir(machine) + "/var-lib-rancher/k3s/storage/pvc-*") // the pattern is valid
		for _, volume := range volumes {
			faults = append(faults, fault{target: machine, inject: func(_ context.Context, lift *undoStack) error {
				return lockTree(volume, lift)
			}})
		}
	}
	return faults, nil
}

// lockTree locks each directory before its entries, and unlocks it after them, so that none is renamed in between.
func lockTree(root string, lift *undoStack) error {
	return filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if !entry.IsDir() && !entry.Type().IsRegular() {
			return nil
		}
		lift.push(func(context.Context) error { return setImmutable(path, false) })
		return setImmutable(path, true)
	})
}

func setImmutable(path string, isImmutable bool) error {
	const immutableFlag = 0x10 // FS_IMMUTABLE_FL in ioctl_iflags(2)
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	flags, err := unix.IoctlGetUint32(int(f.Fd()), unix.FS_IOC_GETFLAGS)
	if err != nil {
		return os.NewSyscallError("read the attributes of "+path, err)
	}
	flags &^= immutableFlag
	if isImmutable {
		flags |= immutableFlag
	}
	return os.NewSyscallError("set the attributes of "+path, unix.IoctlSetPointerInt(int(f.Fd()), unix.FS_IOC_SETFLAGS, int(flags)))
}
