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

// locked calls fn with the machine's lock held, or returns ErrBusy. Errors are prefixed with op.
func (m *Machine) locked(op string, o Options, fn func(Boot, metadataStore) error) error {
	return m.withLock(flock.LockLong, op, o, fn)
}

// lockedBriefly is like locked, for the agent's short metadata updates. Other operations wait for it instead of
// failing.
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

// lock takes the exclusive lock on the slots. It returns ErrBusy if another operation holds it.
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
