package netboot

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/gofrs/flock"
)

// WindowFile is the window's file in the server's folder.
const WindowFile = "window.json"

// ErrDirLocked says that another server works in the folder.
var ErrDirLocked = errors.New("another `muster deploy netboot` works there")

// LockDir makes the folder in which a server keeps its window and its files, and keeps others out until it is
// unlocked or the process ends.
func LockDir(path string) (unlock func(), err error) {
	if err := os.MkdirAll(path, 0o700); err != nil {
		return nil, err
	}
	lock := flock.New(filepath.Join(path, "lock"))
	locked, err := lock.TryLock()
	if err != nil {
		return nil, err
	}
	if !locked {
		return nil, fmt.Errorf("%s: %w; --state names another folder", path, ErrDirLocked)
	}
	return func() { _ = lock.Unlock() }, nil // cannot fail on an open file
}
