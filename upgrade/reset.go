package upgrade

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/upgrade/diskcrypt"
	"github.com/muster-edge/muster/upgrade/grub"
)

// RequestReset makes the next boot enter recovery and wipe COS_PERSISTENT. It returns ErrRefused if the recovery image
// is unreadable.
func (m *Machine) RequestReset(o Options) error { return m.requestReset(o, false) }

// RequestErase is like RequestReset, but the reset also destroys the configuration; see [diskcrypt.Erase].
func (m *Machine) RequestErase(o Options) error { return m.requestReset(o, true) }

// IsEraseRequested reports whether the next reset is one from [Machine.RequestErase].
func (m *Machine) IsEraseRequested() bool { return diskcrypt.IsEraseRequested(m.OEM) }

func (m *Machine) requestReset(o Options, erase bool) error {
	return m.locked("request a reset", o, func(_ Boot, store metadataStore) error {
		err := withVolume(m.RecoveryDevice, func(v volume) error {
			if _, err := ReadSlot(v.path(Previous)); err == nil {
				return nil
			}
			_, err := ReadSlot(v.path(Recovery))
			return err
		})
		if err != nil {
			return fmt.Errorf("%w: the recovery slot is unreadable: %w", ErrRefused, err)
		}
		if err := diskcrypt.SetEraseRequested(store.oem, erase); err != nil {
			return err
		}
		return store.setNextEntry(grub.EntryStateReset)
	})
}

// CancelReset cancels a requested reset, and any other one-time boot entry. It returns ErrRefused once the machine has
// booted for the reset.
func (m *Machine) CancelReset(o Options) error {
	return m.locked("cancel the reset", o, func(boot Boot, store metadataStore) error {
		if boot.Reset {
			return fmt.Errorf("%w: the reset has already started", ErrRefused)
		}
		return errors.Join(store.setNextEntry(""), diskcrypt.SetEraseRequested(store.oem, false))
	})
}

// Reset wipes COS_PERSISTENT, keeps COS_OEM, and restores the active slot from recovery if it is damaged or has
// exhausted its boot attempts. It returns ErrRefused unless the machine booted into recovery for a reset. The caller
// reboots the machine.
//
// After a power failure at any step, the next boot restarts the reset. The request also survives a few consecutive
// power failures before the reset begins. A reset that fails with an error is not restarted.
func (m *Machine) Reset(ctx context.Context, o Options) error {
	return m.locked("reset", o, func(boot Boot, store metadataStore) error {
		if boot.Slot != Recovery || !boot.Reset {
			return fmt.Errorf("%w: a reset can run only in the recovery system, "+
				"booted from the reset entry of the boot menu", ErrRefused)
		}
		if _, err := store.readOrCreateEnv(boot.Slot); err != nil {
			return err
		}
		// Until now, GRUB has counted the boot attempts for this reset. Renew the request, so that from here on the
		// next boot always resumes the reset.
		if err := store.setNextEntry(grub.EntryStateReset); err != nil {
			return err
		}
		err := m.newRepair(store, o).reset(ctx)
		if err != nil && ctx.Err() != nil {
			return err // the machine is shutting down; the next boot resumes the reset
		}
		return errors.Join(err, store.setNextEntry(""))
	})
}

// reset wipes the data even if the active slot cannot be restored, because the user requested the wipe and the passive
// slot is still available.
func (r repair) reset(ctx context.Context) error {
	restored := r.restoreActive(ctx)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if restored != nil {
		restored = fmt.Errorf("restore the active slot from recovery: %w", restored)
	}
	return errors.Join(restored, r.wipe(ctx))
}

func (r repair) wipe(ctx context.Context) error {
	if diskcrypt.IsEraseRequested(r.store.oem) {
		return diskcrypt.Erase(ctx, r.persistent, r.store.oem, r.o.step)
	}
	if err := diskcrypt.Wipe(ctx, r.persistent, r.store.oem, r.o.step); err != nil {
		return err
	}
	// Also remove the copy of the machine-id that recovery uses. After a reset, the DHCP server must see a new machine.
	if err := durable.RemoveIfExists(filepath.Join(r.store.oem, "muster", "machine-id")); err != nil {
		return fmt.Errorf("remove the machine-id: %w", err)
	}
	return nil
}

// restoreActive copies recovery to the active slot unless that slot is intact and GRUB would boot it.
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
		// A counter of 0 also means exhausted, because GRUB zeroes it when it boots recovery as the last resort. An
		// image that booted successfully has no counter at all.
		exhausted := env.Active.ID == id.ID && (env.Active.Tries == 0 || env.Active.Tries >= env.TryLimit(id.ID))
		if err == nil && !exhausted {
			return nil
		}
		return r.copyRecovery(ctx, v, env)
	})
}
