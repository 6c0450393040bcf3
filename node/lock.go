package node

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/gofrs/flock"
)

// ErrAlreadyRunning is returned if another agent holds the lock.
var ErrAlreadyRunning = errors.New("another agent is running on this machine")

// lockRunDir reserves the run directory for this agent until the lock is closed. Two agents on one machine would
// overwrite each other's state and socket.
func lockRunDir(dir string) (*flock.Flock, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("open run directory: %w", err)
	}
	lock := flock.New(filepath.Join(dir, "agent.lock"))
	locked, err := lock.TryLock()
	if err == nil && !locked {
		err = ErrAlreadyRunning
	}
	if err != nil {
		return nil, fmt.Errorf("lock %s: %w", lock.Path(), err)
	}
	return lock, nil
}
