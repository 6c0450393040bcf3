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

// backupDir holds the backups of directories, each named by its index. It is hidden, because the YAML files in it would
// otherwise be read as part of the cloud-config in /oem.
const backupDir = ".backup"

// persistentDirs returns the directories under /etc that are mount points. The others are reset from the image on every
// boot.
func persistentDirs() ([]string, error) {
	mounts, err := host.Mounts()
	if err != nil {
		return nil, fmt.Errorf("list persistent directories: %w", err)
	}
	var all []string
	for _, m := range mounts {
		if !strings.HasPrefix(m.Point, "/etc/") || slices.Contains(all, m.Point) {
			continue
		}
		if info, err := os.Stat(m.Point); err == nil && info.IsDir() { // containers bind-mount single files
			all = append(all, m.Point)
		}
	}
	return all, nil
}

// nodePasswordDir holds the node password that K3s generates on its first start. It is excluded from backup and
// restore, because the cluster would reject a node whose password was reverted.
const nodePasswordDir = "/etc/rancher/node"

// backupDirs backs up all persistent directories and returns their paths.
func (st *Store) backupDirs() ([]string, error) {
	dirs, err := st.PersistentDirs()
	if err != nil {
		return nil, err
	}
	if err := st.removeBackups(); err != nil {
		return nil, err
	}
	for i, dir := range dirs {
		to := st.backupPath(i)
		err := os.MkdirAll(to, 0o700)
		if err == nil {
			err = copyDir(dir, to)
		}
		if filepath.Dir(nodePasswordDir) == dir {
			err = errors.Join(err, os.RemoveAll(filepath.Join(to, filepath.Base(nodePasswordDir))))
		}
		if err != nil {
			return nil, errors.Join(fmt.Errorf("back up %s: %w", dir, err), st.removeBackups())
		}
	}
	return append([]string{}, dirs...), syncFS(st.dir)
}

// restoreDirs restores directories from their backups. Each is a mount point, so only its contents are replaced.
func (st *Store) restoreDirs(dirs []string) error {
	var all error
	for i, dir := range dirs {
		entries, err := os.ReadDir(dir)
		for _, e := range entries {
			if path := filepath.Join(dir, e.Name()); path != nodePasswordDir {
				err = errors.Join(err, os.RemoveAll(path))
			}
		}
		if err = errors.Join(err, copyDir(st.backupPath(i), dir)); err != nil {
			all = errors.Join(all, fmt.Errorf("restore %s: %w", dir, err))
		}
	}
	if len(dirs) > 0 {
		all = errors.Join(all, syncFS(dirs[0]))
	}
	return all
}

func (st *Store) backupPath(i int) string { return filepath.Join(st.dir, backupDir, strconv.Itoa(i)) }

func (st *Store) removeBackups() error {
	if err := os.RemoveAll(st.path(backupDir)); err != nil {
		return fmt.Errorf("remove directory backups: %w", err)
	}
	return nil
}

// copyDir copies the contents of a directory, preserving owners, modes and times.
func copyDir(from, to string) error {
	return process.Run(context.Background(), "cp", "-a", "--", from+"/.", to+"/")
}

// syncFS flushes the file system that contains dir.
func syncFS(dir string) error {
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
