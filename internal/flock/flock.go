// Package flock has the processes of one machine take turns at its slots and at its cache of images.
//
// A holder is long or brief. An upgrade may work for hours, so nobody waits for it. The agent's own chores take a
// moment, so everybody waits for them: a person's command must not fail because the agent has just made a note.
package flock

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// ErrHeld says that a long holder has the lock.
var ErrHeld = errors.New("the lock is held")

// entry ends the name of a second file. A long holder locks it while it takes the lock, a brief one until its end.
const entry = ".entry"

// Long takes the lock of the file at path until unlock, or until the process ends. It waits for a brief holder, and
// returns ErrHeld for a long one. The folder must exist.
func Long(path string) (unlock func(), err error) {
	leave, err := lock(path+entry, unix.LOCK_EX)
	if err != nil {
		return nil, err
	}
	defer leave()
	return lock(path, unix.LOCK_EX|unix.LOCK_NB)
}

// Brief is Long for a holder that others wait for.
func Brief(path string) (unlock func(), err error) {
	leave, err := lock(path+entry, unix.LOCK_EX)
	if err != nil {
		return nil, err
	}
	release, err := lock(path, unix.LOCK_EX|unix.LOCK_NB)
	if err != nil {
		leave()
		return nil, err
	}
	return func() { release(); leave() }, nil
}

func lock(path string, how int) (unlock func(), err error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	if err = unix.Flock(int(f.Fd()), how); err == nil {
		return func() {
			// Close alone would leave the lock to a process that another goroutine has just forked, until its exec.
			_ = unix.Flock(int(f.Fd()), unix.LOCK_UN) // it cannot fail on an open file
			_ = f.Close()                             // only locked
		}, nil
	}
	_ = f.Close() // only locked
	if errors.Is(err, unix.EWOULDBLOCK) {
		return nil, ErrHeld
	}
	return nil, &os.PathError{Op: "lock", Path: path, Err: err}
}
