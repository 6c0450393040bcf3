// Package flock serializes the processes that change a machine's slots or its image cache.
//
// It adds two classes of holder to github.com/gofrs/flock. An upgrade may run for hours, so callers fail instead of
// waiting for it. The agent's housekeeping is brief, so callers wait for it: a user's command must not fail because the
// agent happened to be writing its state.
package flock

import (
	"errors"
	"fmt"

	"github.com/gofrs/flock"
)

// ErrHeld says that a long holder has the lock.
var ErrHeld = errors.New("the lock is held")

// entrySuffix ends the name of a second file. A long holder locks it while it takes the lock, a brief one until its end.
const entrySuffix = ".entry"

// LockLong takes the lock of the file at path until unlock, or until the process ends. It waits for a brief holder, and
// returns ErrHeld for a long one. The folder must exist.
func LockLong(path string) (unlock func(), err error) {
	unlockEntry, err := lock(path + entrySuffix)
	if err != nil {
		return nil, err
	}
	defer unlockEntry()
	return tryLock(path)
}

// LockBrief is LockLong for a holder that others wait for.
func LockBrief(path string) (unlock func(), err error) {
	unlockEntry, err := lock(path + entrySuffix)
	if err != nil {
		return nil, err
	}
	release, err := tryLock(path)
	if err != nil {
		unlockEntry()
		return nil, err
	}
	return func() { release(); unlockEntry() }, nil
}

func lock(path string) (unlock func(), err error) {
	l := flock.New(path)
	if err := l.Lock(); err != nil {
		return nil, fmt.Errorf("lock %s: %w", path, err)
	}
	return func() { _ = l.Unlock() }, nil // cannot fail on an open file
}

func tryLock(path string) (unlock func(), err error) {
	l := flock.New(path)
	locked, err := l.TryLock()
	if err != nil {
		return nil, fmt.Errorf("lock %s: %w", path, err)
	}
	if !locked {
		return nil, ErrHeld
	}
	return func() { _ = l.Unlock() }, nil // cannot fail on an open file
}
