package boot

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/durable"
)

// seed copies each of paths below root to state as NAME.bind, unless that has files. Each copy is synced and then
// renamed, so a power failure leaves a complete copy or none. A failed path does not stop the others.
func seed(root, state string, paths []string) error {
	if err := os.MkdirAll(state, 0o755); err != nil {
		return err
	}
	var failed error
	for _, p := range paths {
		name := filepath.Join(state, bindName(p))
		if !needsSeed(root+p, name) {
			continue
		}
		if info, err := os.Lstat(root + p); err == nil && info.Mode()&fs.ModeSymlink != 0 && slices.Contains(persistentPaths, p) {
			continue // openSUSE and Fedora keep this directory elsewhere
		}
		if err := os.RemoveAll(name + ".new"); err != nil { // left by an interrupted boot
			failed = errors.Join(failed, err)
			continue
		}
		err := copyTree(root+p, name+".new")
		if err == nil {
			err = SyncFS(state)
		}
		if err == nil {
			err = unix.Rename(name+".new", name) // unlike os.Rename, it replaces an empty directory
		}
		if err != nil {
			// Remove the partial copy, which may have filled the disk.
			failed = errors.Join(failed, fmt.Errorf("seed %s: %w", p, err), os.RemoveAll(name+".new"))
		}
	}
	return errors.Join(failed, SyncFS(state))
}

// needsSeed reports whether the persistent copy of source is missing, or is empty while source is not. The latter
// happens when an upgrade adds a package, such as chrony, whose directory was persistent before it had any files.
func needsSeed(source, persistent string) bool {
	if _, err := os.Lstat(persistent); err != nil {
		return true
	}
	isImmutable := errors.Is(unix.Faccessat2(unix.AT_FDCWD, persistent, unix.W_OK, 0), unix.EPERM) // a data disk has its files
	return !isImmutable && peekDir(source) == nil && errors.Is(peekDir(persistent), io.EOF)
}

// peekDir reads one entry of dir, which may be huge. It returns io.EOF if dir is empty.
func peekDir(dir string) error {
	f, err := os.OpenFile(dir, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = f.Readdirnames(1)
	return err
}

// SyncFS flushes the file system that contains dir.
func SyncFS(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := unix.Syncfs(int(f.Fd())); err != nil {
		return fmt.Errorf("sync %s: %w", dir, err)
	}
	return nil
}

// copyTree copies directories, files and links with their owners, modes and extended attributes. A missing source
// becomes an empty directory. Devices and sockets do not belong in an image's /etc and /var, and are skipped.
func copyTree(source, target string) error {
	info, err := os.Lstat(source)
	if errors.Is(err, fs.ErrNotExist) {
		return os.Mkdir(target, 0o755)
	}
	if err != nil {
		return err
	}
	if !info.IsDir() {
		return fmt.Errorf("%s is not a directory", source)
	}
	return copyEntry(source, target, info)
}

// CopyAll copies the contents of source to target, except for the entries named in without. A missing source is treated
// as empty.
func CopyAll(source, target string, without ...string) error {
	entries, err := os.ReadDir(source)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	for _, e := range entries {
		if slices.Contains(without, e.Name()) {
			continue
		}
		info, err := e.Info()
		if err != nil {
			return err
		}
		if err := copyEntry(filepath.Join(source, e.Name()), filepath.Join(target, e.Name()), info); err != nil {
			return err
		}
	}
	return nil
}

func copyEntry(source, target string, info fs.FileInfo) error {
	switch {
	case info.IsDir():
		if err := os.Mkdir(target, 0o700); err != nil {
			return err
		}
		if err := CopyAll(source, target); err != nil {
			return err
		}
	case info.Mode().IsRegular():
		if err := copyFile(source, target); err != nil {
			return err
		}
	case info.Mode()&fs.ModeSymlink != 0:
		link, err := os.Readlink(source)
		if err != nil {
			return err
		}
		if err := os.Symlink(link, target); err != nil {
			return err
		}
		uid, gid := fileOwner(info)
		return os.Lchown(target, uid, gid)
	default:
		return nil
	}
	if err := copyOwner(target, info); err != nil {
		return err
	}
	if err := copyAttributes(source, target); err != nil {
		return err
	}
	return os.Chtimes(target, info.ModTime(), info.ModTime())
}

func copyFile(source, target string) error {
	in, err := os.Open(source)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.OpenFile(target, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	if _, err := io.Copy(out, in); err != nil {
		out.Close()
		return fmt.Errorf("copy %s: %w", source, err)
	}
	return out.Close()
}

// copyAttributes copies extended attributes, such as capabilities and ACLs, if the target supports them.
func copyAttributes(source, target string) error {
	names := make([]byte, 4<<10)
	n, err := unix.Llistxattr(source, names)
	if err != nil || n == 0 {
		return nil //nolint:nilerr // the file system has none
	}
	for _, name := range strings.Split(strings.TrimRight(string(names[:n]), "\x00"), "\x00") {
		if strings.HasPrefix(name, "trusted.overlay.") {
			continue
		}
		value := make([]byte, 64<<10)
		size, err := unix.Lgetxattr(source, name, value)
		if err != nil {
			return fmt.Errorf("read %s of %s: %w", name, source, err)
		}
		if err := unix.Lsetxattr(target, name, value[:size], 0); err != nil && !errors.Is(err, unix.EOPNOTSUPP) {
			return fmt.Errorf("set %s of %s: %w", name, target, err)
		}
	}
	return nil
}

func fileOwner(info fs.FileInfo) (uid, gid int) {
	if st, ok := info.Sys().(*syscall.Stat_t); ok {
		return int(st.Uid), int(st.Gid)
	}
	return 0, 0
}

// persistMachineID writes the machine-id to target before systemd starts. It reads the ID from the file kept, or else
// from the file duplicate, or generates a new one. It stores the ID in both files, so that it survives upgrades. The
// recovery system can read only the duplicate, which lets networkd get the machine's usual DHCP address.
func persistMachineID(kept, duplicate, target string) error {
	id, err := readMachineID(kept)
	if err != nil {
		id, err = readMachineID(duplicate)
	}
	if err != nil {
		raw := make([]byte, 16)
		rand.Read(raw)
		raw[6], raw[8] = raw[6]&0x0f|0x40, raw[8]&0x3f|0x80 // a version 4 UUID, per machine-id(5)
		id = hex.EncodeToString(raw)
	}
	for _, name := range []string{kept, duplicate} {
		if has, err := readMachineID(name); err == nil && has == id {
			continue
		}
		if err := writeMachineID(name, id); err != nil {
			// If the ID cannot be persisted, still use it for this boot. The machine then gets a new ID on every boot.
			return errors.Join(fmt.Errorf("persist the machine-id: %w",
				err), os.WriteFile(target, []byte(id+"\n"), 0o444))
		}
	}
	if err := writeMachineID(target, id); err != nil {
		return fmt.Errorf("write the machine-id: %w", err)
	}
	return nil
}

var errNoMachineID = errors.New("no machine-id")

func readMachineID(name string) (string, error) {
	data, err := os.ReadFile(name)
	if err != nil {
		return "", err
	}
	id := strings.TrimSpace(string(data))
	if len(id) != 32 || strings.Trim(id, "0123456789abcdef") != "" || strings.Trim(id, "0") == "" {
		return "", fmt.Errorf("%s: %w", name, errNoMachineID)
	}
	return id, nil
}

func writeMachineID(name, id string) error {
	_, err := durable.WriteIfChanged(name, []byte(id+"\n"), 0o444)
	return err
}
