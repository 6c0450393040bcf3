package upgrade

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/muster-edge/muster/upgrade/diskcrypt"
	"github.com/muster-edge/muster/upgrade/grub"
)

// RequestReset makes the next boot start recovery to wipe COS_PERSISTENT. ErrRefused: there is no recovery to start.
func (m *Machine) RequestReset(o Options) error {
	return m.locked("ask for a reset", o, func(_ Boot, store metadataStore) error {
		err := withVolume(m.RecoveryDevice, func(v volume) error {
			_, err := ReadSlot(v.path(Recovery))
			return err
		})
		if err != nil {
			return fmt.Errorf("%w: recovery cannot be read: %w", ErrRefused, err)
		}
		if err := diskcrypt.PrepareReset(store.oem); err != nil {
			return fmt.Errorf("have /oem open after the reset: %w", err)
		}
		return store.setNextEntry(grub.EntryStateReset)
	})
}

// CancelReset takes that back, and what else the next boot alone was to start. In recovery,
// started for a reset, it is too late (ErrRefused).
func (m *Machine) CancelReset(o Options) error {
	return m.locked("take a reset back", o, func(boot Boot, store metadataStore) error {
		if boot.Reset {
			return fmt.Errorf("%w: it has begun", ErrRefused)
		}
		return errors.Join(store.setNextEntry(""), diskcrypt.CancelReset(store.oem))
	})
}

// Reset wipes COS_PERSISTENT, keeps COS_OEM, and writes active anew from recovery when it is damaged or was given up.
// It runs in recovery, started for a reset (ErrRefused elsewhere); the caller restarts the machine. A cut at any step
// starts it again, and so does one before it has begun, a few times in a row; a failure does not.
func (m *Machine) Reset(ctx context.Context, o Options) error {
	return m.locked("reset", o, func(boot Boot, store metadataStore) error {
		if boot.Slot != Recovery || !boot.Reset {
			return fmt.Errorf("%w: only recovery, started for it, resets the machine", ErrRefused)
		}
		if _, err := store.readOrCreateEnv(boot.Slot); err != nil {
			return err
		}
		// GRUB counts the starts of a reset that does not begin; until the work is done every boot comes back here.
		if err := store.setNextEntry(grub.EntryStateReset); err != nil {
			return err
		}
		err := m.newRepair(store, o).reset(ctx)
		if err != nil && ctx.Err() != nil {
			return err // somebody switched the machine off: its next start goes on here
		}
		return errors.Join(err, store.setNextEntry(""))
	})
}

// reset wipes also when active cannot be written: there is passive, and the data were to go.
func (r repair) reset(ctx context.Context) error {
	restored := r.restoreActive(ctx)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if restored != nil {
		restored = fmt.Errorf("write active from recovery: %w", restored)
	}
	return errors.Join(restored, r.wipe(ctx))
}

func (r repair) wipe(ctx context.Context) error {
	if err := diskcrypt.Wipe(ctx, r.persistent, r.store.oem, r.o.step); err != nil {
		return err
	}
	// The copy is for a recovery that has lost the disk's own. A machine that begins anew is another one to DHCP.
	if err := removeIfExists(filepath.Join(r.store.oem, "muster", "machine-id")); err != nil {
		return fmt.Errorf("forget the machine-id: %w", err)
	}
	return nil
}

// restoreActive writes active from recovery unless it is whole and GRUB would start it.
func (r repair) restoreActive(ctx context.Context) error {
	if err := r.repairState(ctx); err != nil {
		return err
	}
	env, err := r.store.readEnv()
	if err != nil {
		return err
	}
	return withVolume(r.state, func(v volume) error {
		id, err := ReadSlot(v.path(Active))
		if err == nil {
			err = VerifySlot(ctx, v.path(Active))
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		// GRUB begins to count anew when it starts recovery as the last resort; one that came up is not in the
		// environment any more.
		exhausted := env.Active.ID == id.ID && (env.Active.Tries == 0 || env.Active.Tries >= env.TryLimit(id.ID))
		if err == nil && !exhausted {
			return nil
		}
		return r.copyRecovery(ctx, v, env)
	})
}
