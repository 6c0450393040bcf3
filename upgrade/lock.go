package upgrade

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/muster-edge/muster/internal/flock"
)

// holder is flock.Long or flock.Brief.
type holder func(path string) (unlock func(), err error)

// locked calls do while no other operation is at work on this machine (ErrBusy), with how the machine was started and
// what it remembers. What is done is in the error.
func (m *Machine) locked(what string, o Options, do func(Boot, memory) error) error {
	return m.lockedAs(flock.Long, what, o, do)
}

// noting is locked for the notes that the agent makes by itself. Other operations wait for a note.
func (m *Machine) noting(what string, o Options, do func(Boot, memory) error) error {
	return m.lockedAs(flock.Brief, what, o, do)
}

func (m *Machine) lockedAs(take holder, what string, o Options, do func(Boot, memory) error) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("%s: %w", what, err)
		}
	}()
	unlock, err := m.lock(take)
	if err != nil {
		return err
	}
	defer unlock()
	boot, err := m.Booted()
	if err != nil {
		return err
	}
	return do(boot, memory{m.OEM, o.step})
}

// lock keeps others from changing the slots until unlock. ErrBusy: another one does.
func (m *Machine) lock(take holder) (unlock func(), err error) {
	if err = os.MkdirAll(m.Run, 0o755); err == nil {
		unlock, err = take(filepath.Join(m.Run, "upgrade.lock"))
	}
	if errors.Is(err, flock.ErrHeld) {
		return nil, ErrBusy
	}
	if err != nil {
		return nil, fmt.Errorf("lock the slots: %w", err)
	}
	return unlock, nil
}
