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

// seed copies each of paths below root into state as NAME.bind where that is not there. Copies are made aside and
// renamed when they are on the disk: a power cut leaves a whole copy or none. A path that cannot be copied does not
// keep the others from it.
func seed(root, state string, paths []string) error {
	if err := os.MkdirAll(state, 0o755); err != nil {
		return err
	}
	var failed error
	for _, p := range paths {
		name := filepath.Join(state, bindName(p))
		if _, err := os.Lstat(name); err == nil {
			continue
		}
		if info, err := os.Lstat(root + p); err == nil && info.Mode()&fs.ModeSymlink != 0 && slices.Contains(persistentPaths, p) {
			continue // openSUSE and Fedora keep what is there somewhere else
		}
		if err := os.RemoveAll(name + ".new"); err != nil { // of a boot that was cut off
			failed = errors.Join(failed, err)
			continue
		}
		err := copyTree(root+p, name+".new")
		if err == nil {
			err = SyncFS(state)
		}
		if err == nil {
			err = os.Rename(name+".new", name)
		}
		if err != nil {
			// Half a copy would fill a disk on which the machine has to work.
			failed = errors.Join(failed, fmt.Errorf("seed %s: %w", p, err), os.RemoveAll(name+".new"))
		}
	}
	return errors.Join(failed, SyncFS(state))
}

// SyncFS puts all of the file system on the disk that dir is in.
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

// copyTree copies directories, files and links with owners, modes and extended attributes. A source that is not there
// becomes an empty directory. Devices and sockets have no business in an image's /etc and /var and are left out.
func copyTree(source, target string) error {
	info, err := os.Lstat(source)
	if errors.Is(err, fs.ErrNotExist) {
		return os.Mkdir(target, 0o755)
	}
	if err != nil {
		return err
	}
	if !info.IsDir() {
		return fmt.Errorf("%s is no directory", source)
	}
	return copyEntry(source, target, info)
}

// CopyAll copies what is in a folder into another one, but for the entries named in without. A source that is not there
// has nothing.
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

// copyAttributes copies capabilities and access lists; a target without them is no reason to lose the file.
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

// persistMachineID gives the machine the id that kept holds, else its copy, and makes it one when there is none: the id must
// be older than what systemd starts, and outlive the image. Recovery has the copy alone, and by the same id networkd
// gets the same address from DHCP: a machine that needs help is where it was.
func persistMachineID(kept, duplicate, target string) error {
	id, err := readMachineID(kept)
	if err != nil {
		id, err = readMachineID(duplicate)
	}
	if err != nil {
		raw := make([]byte, 16)
		rand.Read(raw)
		raw[6], raw[8] = raw[6]&0x0f|0x40, raw[8]&0x3f|0x80 // a version 4 UUID, as machine-id(5) asks
		id = hex.EncodeToString(raw)
	}
	for _, name := range []string{kept, duplicate} {
		if has, err := readMachineID(name); err == nil && has == id {
			continue
		}
		if err := writeMachineID(name, id); err != nil {
			// The boot still gets an id, if a new one each time.
			return errors.Join(fmt.Errorf("keep the machine-id: %w", err), os.WriteFile(target, []byte(id+"\n"), 0o444))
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
