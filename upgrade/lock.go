package upgrade

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/muster-edge/muster/internal/flock"
)

// lockFunc is flock.LockLong or flock.LockBrief.
type lockFunc func(path string) (unlock func(), err error)

// locked calls do while no other operation is at work on this machine (ErrBusy), with how the machine was started and
// what it remembers. What is done is in the error.
func (m *Machine) locked(op string, o Options, fn func(Boot, metadataStore) error) error {
	return m.withLock(flock.LockLong, op, o, fn)
}

// lockedBriefly is locked for the notes that the agent makes by itself. Other operations wait for a note.
func (m *Machine) lockedBriefly(op string, o Options, fn func(Boot, metadataStore) error) error {
	return m.withLock(flock.LockBrief, op, o, fn)
}

func (m *Machine) withLock(acquire lockFunc, op string, o Options, fn func(Boot, metadataStore) error) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("%s: %w", op, err)
		}
	}()
	unlock, err := m.lock(acquire)
	if err != nil {
		return err
	}
	defer unlock()
	boot, err := m.Booted()
	if err != nil {
		return err
	}
	return fn(boot, metadataStore{m.OEM, o.step})
}

// lock keeps others from changing the slots until unlock. ErrBusy: another one does.
func (m *Machine) lock(acquire lockFunc) (unlock func(), err error) {
	if err = os.MkdirAll(m.Run, 0o755); err == nil {
		unlock, err = acquire(filepath.Join(m.Run, "upgrade.lock"))
	}
	if errors.Is(err, flock.ErrHeld) {
		return nil, ErrBusy
	}
	if err != nil {
		return nil, fmt.Errorf("lock the slots: %w", err)
	}
	return unlock, nil
}
