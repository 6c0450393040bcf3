package trial

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/internal/process"
)

// copiesDir holds the folders as they were, each under its number.
const copiesDir = "folders"

// persistent returns the folders below /etc that have a mount of their own: the others are the image's with each start.
func persistent() ([]string, error) {
	mounts, err := host.Mounts()
	if err != nil {
		return nil, fmt.Errorf("look which folders persist: %w", err)
	}
	var all []string
	for _, m := range mounts {
		if !strings.HasPrefix(m.Point, "/etc/") || slices.Contains(all, m.Point) {
			continue
		}
		if info, err := os.Stat(m.Point); err == nil && info.IsDir() { // containers mount single files
			all = append(all, m.Point)
		}
	}
	return all, nil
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
	return process.Run(context.Background(), "cp", "-a", "--", from+"/.", to+"/")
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
