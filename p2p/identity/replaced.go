package identity

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/muster-edge/muster/internal/durable"
)

// stateDisk abstracts an identity's writes to disk. Each call is atomic under power failure.
type stateDisk interface {
	Write(path string, data []byte) error // mode 0600
	Rename(from, to string) error
	Mkdir(path string) error // mode 0700; succeeds if the directory exists
	RemoveAll(path string) error
}

// replaceIdentity moves the contents of dir to dir/replaced, overwriting any earlier backup, and creates a new
// identity. Renames within a file system need no disk space. It is safe to interrupt: the old identity is moved last,
// and until the new one is on disk, the partial directory marks the replacement as in progress.
func replaceIdentity(dir string, hw Hardware, disk stateDisk) (*Identity, error) {
	if err := stageBackup(dir, disk); err != nil {
		return nil, fmt.Errorf("back up another machine's state in %s: %w", dir, err)
	}
	id, err := createIdentity(dir, hw, disk, true)
	if err != nil {
		return nil, err
	}
	return id, commitBackup(dir, disk)
}

func stageBackup(dir string, disk stateDisk) error {
	partial := filepath.Join(dir, replacedPartialDir)
	if err := disk.Mkdir(partial); err != nil {
		return err
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		switch e.Name() {
		case replacedPartialDir, replacedDir, File:
			continue
		}
		if err := disk.Rename(filepath.Join(dir, e.Name()), filepath.Join(partial, e.Name())); err != nil {
			return err
		}
	}
	err = disk.Rename(filepath.Join(dir, File), filepath.Join(partial, File))
	if errors.Is(err, os.ErrNotExist) {
		return nil // already moved before an interruption
	}
	return err
}

// commitBackup replaces the previous backup with the staged one.
func commitBackup(dir string, disk stateDisk) error {
	final := filepath.Join(dir, replacedDir)
	err := disk.RemoveAll(final)
	if err == nil {
		err = disk.Rename(filepath.Join(dir, replacedPartialDir), final)
	}
	if err != nil {
		return fmt.Errorf("move another machine's state to %s: %w", final, err)
	}
	return nil
}

// osDisk implements stateDisk on the real file system.
type osDisk struct{}

func (osDisk) Write(path string, data []byte) error { return durable.WriteFile(path, data, 0o600) }

func (osDisk) Rename(from, to string) error { return durable.Rename(from, to) }

func (osDisk) Mkdir(path string) error {
	if err := os.MkdirAll(path, 0o700); err != nil {
		return err
	}
	return durable.Sync(filepath.Dir(path))
}

func (osDisk) RemoveAll(path string) error { return os.RemoveAll(path) }

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}
