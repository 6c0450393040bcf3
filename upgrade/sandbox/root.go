package sandbox

import (
	"errors"
	"fmt"
	"path"
	"strconv"

	"golang.org/x/sys/unix"
)

const (
	// memoryFiles is what files in each of the folders in memory may take, in bytes.
	memoryFiles = 16 << 20
	// emulator is where the tree's programs find what runs them.
	emulator = "/dev/emulator"
	// mountPoint is any folder that every machine has. Nobody but the sandbox sees that the tree is mounted there.
	mountPoint = "/tmp"
)

// devices are those that programs need to start, and that lead nowhere.
var devices = []string{"null", "zero", "full", "random", "urandom"}

// enter makes the tree the root of this process's mount namespace, read-only, and lets go of everything else.
func enter(o order) error {
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("leave the machine's mounts: %w", err)
	}
	tree := treeFD
	if !o.Mounted {
		var err error
		if tree, err = clone(o.Dir); err != nil {
			return err
		}
	}
	// Without "nodev" a device file in the tree would open this machine's disk.
	if err := makeReadOnly(tree, unix.MOUNT_ATTR_NODEV); err != nil {
		return fmt.Errorf("make the tree read-only: %w", err)
	}
	// Before the tree hides what is at the mount point.
	shown, err := ofMachine(o.Emulator)
	if err != nil {
		return err
	}
	if err := unix.MoveMount(tree, "", unix.AT_FDCWD, mountPoint, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
		return fmt.Errorf("mount the tree: %w", err)
	}
	if err := furnish(tree, shown); err != nil {
		return err
	}
	// pivot_root(2), "pivot_root(".", ".")": the old root lies on the new one until it is unmounted.
	err = unix.Fchdir(tree)
	if err == nil {
		err = unix.PivotRoot(".", ".")
	}
	if err == nil {
		err = unix.Unmount(".", unix.MNT_DETACH)
	}
	if err == nil {
		err = unix.Chdir("/")
	}
	if err != nil {
		return fmt.Errorf("enter the tree: %w", err)
	}
	return nil
}

// ofMachine returns mounts of the files of this machine that the programs get, by their names in /dev.
func ofMachine(emulatorFile string) (map[string]int, error) {
	shown := map[string]int{}
	files := map[string]string{}
	for _, name := range devices {
		files[name] = "/dev/" + name
	}
	if emulatorFile != "" {
		files[path.Base(emulator)] = emulatorFile
	}
	for name, file := range files {
		var err error
		if shown[name], err = clone(file); err != nil {
			return nil, err
		}
	}
	return shown, nil
}

// furnish mounts what programs expect to find beside their files. A tree that lacks the folder goes without.
func furnish(tree int, shown map[string]int) error {
	// A container that hides parts of its own /proc may not have another. Most programs start without.
	if proc, err := newMount("proc", unix.MOUNT_ATTR_RDONLY); err == nil {
		if _, err := attach(proc, tree, "proc"); err != nil {
			return err
		}
	}
	for _, folder := range []string{"run", "tmp", "dev"} {
		memory, err := newMount("tmpfs", 0, "mode", "0755", "nr_inodes", "1000", "size", strconv.Itoa(memoryFiles))
		if err != nil {
			return fmt.Errorf("make /%s: %w", folder, err)
		}
		there, err := attach(memory, tree, folder)
		if err != nil {
			return err
		}
		if !there || folder != "dev" {
			continue
		}
		for name, file := range shown {
			if err := show(file, memory, name); err != nil {
				return err
			}
		}
	}
	return nil
}

// newMount makes a file system that is mounted nowhere yet. The options are names and values.
func newMount(kind string, attributes int, options ...string) (int, error) {
	fs, err := unix.Fsopen(kind, unix.FSOPEN_CLOEXEC)
	if err != nil {
		return -1, err
	}
	defer unix.Close(fs)
	for i := 0; i < len(options); i += 2 {
		if err := unix.FsconfigSetString(fs, options[i], options[i+1]); err != nil {
			return -1, err
		}
	}
	if err := unix.FsconfigCreate(fs); err != nil {
		return -1, err
	}
	return unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, attributes|unix.MOUNT_ATTR_NODEV|unix.MOUNT_ATTR_NOSUID)
}

// clone returns a read-only mount of what has that name, and of all that is mounted below it. File modes are no
// protection: the programs have CAP_DAC_OVERRIDE, and could overwrite the emulator as in runc's CVE-2019-5736.
// Devices remain writable on a read-only mount.
func clone(name string) (int, error) {
	fd, err := unix.OpenTree(unix.AT_FDCWD, name, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_RECURSIVE)
	if err != nil {
		return -1, fmt.Errorf("mount %s: %w", name, err)
	}
	if err := makeReadOnly(fd, 0); err != nil {
		return -1, fmt.Errorf("make %s read-only: %w", name, err)
	}
	return fd, nil
}

// makeReadOnly sets "ro", "nosuid" and the given MOUNT_ATTR flags on a mount and its submounts.
func makeReadOnly(mount int, attributes uint64) error {
	attr := unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY | unix.MOUNT_ATTR_NOSUID | attributes}
	return unix.MountSetattr(mount, "", unix.AT_EMPTY_PATH|unix.AT_RECURSIVE, &attr)
}

// attach mounts at a folder of the tree, if it is there. Links on the way lead to where they would if the tree were "/".
func attach(mount, tree int, folder string) (there bool, err error) {
	at, err := unix.Openat2(tree, folder, &unix.OpenHow{
		Flags:   unix.O_PATH | unix.O_DIRECTORY | unix.O_CLOEXEC,
		Resolve: unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_MAGICLINKS,
	})
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENOTDIR) || errors.Is(err, unix.ELOOP) {
		return false, nil
	}
	if err == nil {
		defer unix.Close(at)
		err = move(mount, at)
	}
	if err != nil {
		return false, fmt.Errorf("mount /%s: %w", folder, err)
	}
	return true, nil
}

// show makes a file of this machine one of the folder.
func show(file, folder int, name string) error {
	at, err := unix.Openat(folder, name, unix.O_CREAT|unix.O_WRONLY|unix.O_CLOEXEC, 0o666)
	if err == nil {
		defer unix.Close(at)
		err = move(file, at)
	}
	if err != nil {
		return fmt.Errorf("make /dev/%s: %w", name, err)
	}
	return nil
}

func move(mount, at int) error {
	return unix.MoveMount(mount, "", at, "", unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_EMPTY_PATH)
}
