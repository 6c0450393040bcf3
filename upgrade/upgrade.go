package upgrade

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/upgrade/grub"
	"github.com/muster-edge/muster/upgrade/image"
)

// Options configures an operation.
type Options struct {
	Source   string // image reference, for the history
	Recovery bool   // replace recovery instead of active
	Stage    bool   // only stage the image; a later Upgrade or Arm arms it
	Force    bool   // override policy where that is allowed
	CatchUp  bool   // the image is not new to the site, so it is installed even if it renumbers users
	Progress func(image.Progress)
	Step     func(name string) // called after every durable step
	Inspect  func(root string) // called with the tree of an image that is written, complete and checked; may be nil
}

func (o *Options) step(name string) {
	if o.Step != nil {
		o.Step(name)
	}
}

func (o *Options) progress(p image.Progress) {
	if o.Progress != nil {
		o.Progress(p)
	}
}

// Result describes a successful upgrade.
type Result struct {
	Slot      string `json:"slot"` // active, recovery or Staged
	ID        string `json:"id"`
	Version   string `json:"version"`
	Unchanged bool   `json:"unchanged"` // the slot held this image already
}

// Upgrade stages the image and arms it: the image becomes the active slot, which the next boot tries, or recovery. If
// Upgrade fails or ctx is cancelled, the slots are unchanged. An image that was already staged remains staged.
//
// Errors are ErrBusy, ErrRefused (the running slot is on trial; the image is quarantined, fell back, is too old for the
// site or renumbers users), ErrNoSpace, ErrContract, ErrDamaged, ErrNotBooted, and those of packages image and grub.
func (m *Machine) Upgrade(ctx context.Context, img Image, o Options) (res Result, err error) {
	err = m.locked("upgrade to "+displayName(img.Identity()), o, func(boot Boot, store metadataStore) error {
		res, err = m.upgrade(ctx, img, boot, store, o)
		return err
	})
	return res, err
}

func (m *Machine) upgrade(ctx context.Context, img Image, boot Boot, store metadataStore, o Options) (Result, error) {
	target, device := Active, m.StateDevice
	if o.Recovery {
		target, device = Recovery, m.RecoveryDevice
	}
	env, err := store.readOrCreateEnv(boot.Slot)
	if err != nil {
		return Result{}, err
	}
	hist, err := store.readHistory()
	if err != nil {
		return Result{}, err
	}
	state, to := bootState{boot, env, hist, m.Model}, img.Identity()
	if err := state.checkUpgrade(to.ID, o); err != nil {
		return Result{}, err
	}
	if boot.Slot == Recovery {
		if err := m.newRepair(store, o).repairState(ctx); err != nil {
			return Result{}, err
		}
	}
	res := Result{Slot: target, ID: to.ID, Version: to.Version}
	err = withVolume(device, func(v volume) error {
		before, readErr := ReadSlot(v.path(target))
		_, wasStaged := img.(stagedImage)
		if readErr == nil && before.ID == to.ID && !state.needsRewrite(to.ID, o, wasStaged) {
			if tries := state.failedTries(to.ID); tries > 0 && target == Active {
				return fmt.Errorf(
					"%w: this image was rolled back or did not pass its health check in %d boot attempts; use "+
						"--force to try again",
					ErrRefused, tries)
			}
			if VerifySlot(ctx, v.path(target)) == nil {
				res.Unchanged, res.Version = true, before.Version
				if target != Active || boot.Slot == Active || o.Stage {
					return nil
				}
				after := env
				after.Active = grub.Trial{} // it ran out of boot attempts, but is intact
				return store.writeEnv(env, after)
			}
		}
		t := transition{volume: v, o: o, root: m.Root, size: m.slotSize, check: m.contractCheck()}
		if !wasStaged && state.mustKeepOwners(to.ID, o) {
			t.accept = func() error { return m.checkOwners(v, boot.Image) }
		}
		return v.writable(ctx, func() error {
			to, err := t.stage(ctx, img)
			if errors.Is(err, ErrNoSpace) && o.Recovery { // COS_RECOVERY is sized for two images
				if err = t.remove(ctx, Previous); err == nil {
					to, err = t.stage(ctx, img)
				}
			}
			if violations, ok := errors.AsType[contractError](err); ok && o.Stage {
				// Quarantine the unbootable image. A rollout retries until the image is staged, and would otherwise
				// unpack it again forever.
				hist := state.quarantineUnbootable(img.Identity().ID, violations, time.Now().UTC())
				err = errors.Join(store.writeHistory(hist), err)
			}
			if err != nil {
				return err
			}
			if !o.Recovery { // the recovery system never joins the site
				err = m.checkLevel(v.path(transitionSlot), o)
			}
			if errors.Is(err, ErrRefused) && o.Stage { // as above; the level never falls
				hist := state.quarantineUnbootable(to.ID, "its feature level is below the site's", time.Now().UTC())
				err = errors.Join(err, store.writeHistory(hist))
			}
			if err != nil {
				return errors.Join(err, durable.RemoveIfExists(v.path(transitionSlot)))
			}
			res.Version = to.Version // some images reveal it only when unpacked
			if o.Stage {
				res.Slot = Staged
				return nil
			}
			if err := t.complete(ctx); err != nil {
				return err
			}
			// Last chance to cancel. From here on, the upgrade is recorded and must be completed.
			if err := ctx.Err(); err != nil {
				if o.Recovery { // staging is not supported on COS_RECOVERY
					err = errors.Join(err, durable.RemoveIfExists(v.path(transitionSlot)))
				}
				return err
			}
			if target == Recovery {
				hist.RecoveryChosenWith = boot.Image
				if err := store.writeHistory(hist); err != nil {
					return err
				}
				return t.promote(ctx, target, false)
			}
			hist, after := state.beginUpgrade(LastUpgrade{
				Source: o.Source, Slot: target, From: before.ID, To: to.ID, Version: to.Version,
				Started: time.Now().UTC(), Outcome: OutcomeStarted,
			})
			if err := t.updateLoader(m.loader, to.Platform); err != nil {
				o.progress(image.Progress{Step: "boot loader not updated: " + err.Error()})
			}
			// Write the metadata before the swap, so that a full COS_OEM leaves the slots unchanged.
			if err := store.writeHistory(hist); err != nil {
				return err
			}
			if err := store.writeEnv(env, after); err != nil {
				return err
			}
			return t.promote(ctx, target, t.shouldKeepActive(ctx, state, before.ID))
		})
	})
	return res, err
}

func displayName(id image.Identity) string {
	short := id.ID[:min(12, len(id.ID))]
	if id.Version == "" {
		return short
	}
	return id.Version + " (" + short + ")"
}
