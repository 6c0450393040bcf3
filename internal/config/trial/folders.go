package trial

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// copiesDir holds the folders as they were, each under its number.
const copiesDir = "folders"

// persistent returns the folders below /etc that have a mount of their own: the others are the image's with each start.
func persistent() ([]string, error) {
	f, err := os.Open("/proc/self/mountinfo")
	if err != nil {
		return nil, fmt.Errorf("look which folders persist: %w", err)
	}
	defer f.Close()
	var all []string
	lines := bufio.NewScanner(f)
	for lines.Scan() {
		fields := strings.Fields(lines.Text())
		if len(fields) < 5 || !strings.HasPrefix(fields[4], "/etc/") || slices.Contains(all, fields[4]) {
			continue
		}
		if info, err := os.Stat(fields[4]); err == nil && info.IsDir() { // containers mount single files
			all = append(all, fields[4])
		}
	}
	return all, lines.Err()
}

// drawn are files below folders that persist which K3s draws by lot when it first starts. The cluster knows them, so they
// are no configuration: a copy of before would make the machine a stranger.
const drawn = "/etc/rancher/node"

// copyFolders copies all folders that persist, and returns their names.
func (k *Keeper) copyFolders() ([]string, error) {
	folders, err := k.folders()
	if err != nil {
		return nil, err
	}
	if err := k.clean(); err != nil {
		return nil, err
	}
	for i, folder := range folders {
		to := k.copyOf(i)
		err := os.MkdirAll(to, 0o700)
		if err == nil {
			err = copyAll(folder, to)
		}
		if filepath.Dir(drawn) == folder {
			err = errors.Join(err, os.RemoveAll(filepath.Join(to, filepath.Base(drawn))))
		}
		if err != nil {
			return nil, errors.Join(fmt.Errorf("keep a copy of %s: %w", folder, err), k.clean())
		}
	}
	return append([]string{}, folders...), syncAll(k.dir)
}

// restoreFolders makes folders what they were. Each is a mount, so what is in it changes, and not the folder.
func (k *Keeper) restoreFolders(folders []string) error {
	var all error
	for i, folder := range folders {
		entries, err := os.ReadDir(folder)
		for _, e := range entries {
			if path := filepath.Join(folder, e.Name()); path != drawn {
				err = errors.Join(err, os.RemoveAll(path))
			}
		}
		if err = errors.Join(err, copyAll(k.copyOf(i), folder)); err != nil {
			all = errors.Join(all, fmt.Errorf("take back %s: %w", folder, err))
		}
	}
	if len(folders) > 0 {
		all = errors.Join(all, syncAll(folders[0]))
	}
	return all
}

func (k *Keeper) copyOf(i int) string { return filepath.Join(k.dir, copiesDir, strconv.Itoa(i)) }

// clean removes the copies.
func (k *Keeper) clean() error {
	if err := os.RemoveAll(k.path(copiesDir)); err != nil {
		return fmt.Errorf("remove copies of folders: %w", err)
	}
	return nil
}

// copyAll copies what is in a folder, with owners, modes and times.
func copyAll(from, to string) error {
	out, err := exec.Command("cp", "-a", "--", from+"/.", to+"/").CombinedOutput()
	if err != nil {
		return fmt.Errorf("cp: %w: %s", err, strings.TrimSpace(string(out)))
	}
	return nil
}

// syncAll waits until the file system of a folder is on its disk.
func syncAll(folder string) error {
	f, err := os.Open(folder)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := unix.Syncfs(int(f.Fd())); err != nil {
		return fmt.Errorf("sync %s: %w", folder, err)
	}
	return nil
}
