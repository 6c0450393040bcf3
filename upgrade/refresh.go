package upgrade

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/upgrade/grub"
)

// maxScriptTrials limits the boots that a new script gets. One would not do, because a power failure or a bad image may
// spoil it.
const maxScriptTrials = 3

// errScriptFailed means that a new script has used up its trials.
var errScriptFailed = errors.New("the image's GRUB script has not booted a healthy system")

// scriptTrial counts how often a script was selected for the next boot.
type scriptTrial struct {
	ID    string `json:"id"`
	Tries int    `json:"tries"`
}

// Refresh updates GRUB's script and the recovery system from the running image, and keeps the previous ones as
// fallbacks. The machine must have been healthy in this boot. Refresh is idempotent, and returns ErrRefused unless the
// image is marked good. Other operations wait for it, because no user has asked for it.
func (m *Machine) Refresh(ctx context.Context, o Options) error {
	return m.lockedBriefly("refresh", o, func(boot Boot, store metadataStore) error {
		env, err := store.readEnv()
		if err != nil {
			return err
		}
		if boot.Slot == Recovery || boot.rolledBack || !slices.Contains(env.Good, boot.Image) {
			return fmt.Errorf("%w: the running image is not marked good", ErrRefused)
		}
		hist, err := store.readHistory()
		if err != nil {
			return err
		}
		script := m.script
		if script == nil {
			script = grub.Config(grub.MenuTimeout)
		}
		return withVolume(m.StateDevice, func(state volume) error {
			return withVolume(m.RecoveryDevice, func(recovery volume) error {
				r := refresh{bootState{boot, env, hist, m.Model}, state, recovery, store, o}
				err := r.promoteScript(ctx)
				if err == nil {
					err = r.stageScript(ctx, script)
				}
				return errors.Join(err, r.replaceRecovery(ctx))
			})
		})
	})
}

// refresh holds the state of one [Machine.Refresh].
type refresh struct {
	bootState
	state, recovery volume
	store           metadataStore
	o               Options
}

// promoteScript makes the script that has booted the machine the default. The former default goes to COS_RECOVERY, where
// the boot loader looks next. It goes first, so one of the two is intact while the other is replaced.
func (r refresh) promoteScript(ctx context.Context) error {
	next, current := r.state.readScript(grub.NextConfigFile), r.state.readScript(grub.ConfigFile)
	if next == nil || grub.ScriptID(next) != r.boot.Script || bytes.Equal(next, current) {
		return nil
	}
	if current != nil {
		if err := r.writeScript(ctx, r.recovery, grub.ConfigFile, current); err != nil {
			return err
		}
	}
	return r.writeScript(ctx, r.state, grub.ConfigFile, next)
}

// stageScript selects a script for the next boot only. The image's health says nothing about its script, which has not
// run yet. If that became the default at once, a fault would stop all machines at the site's next power failure.
func (r refresh) stageScript(ctx context.Context, script []byte) error {
	hist, env := r.history, r.env
	env.NextScript = grub.ScriptID(script)
	switch {
	case bytes.Equal(r.state.readScript(grub.ConfigFile), script):
		env.NextScript = ""
		return r.store.writeEnv(r.env, env)
	case env.NextScript == r.env.NextScript:
		return nil
	case hist.Script.ID != env.NextScript:
		hist.Script = scriptTrial{ID: env.NextScript}
	case hist.Script.Tries >= maxScriptTrials:
		return fmt.Errorf("%w in %d attempts", errScriptFailed, maxScriptTrials)
	}
	if err := r.writeScript(ctx, r.state, grub.NextConfigFile, script); err != nil {
		return err
	}
	hist.Script.Tries++
	if err := r.store.writeHistory(hist); err != nil {
		return err
	}
	return r.store.writeEnv(r.env, env)
}

// readScript returns nil for a script that is missing or damaged.
func (v volume) readScript(name string) []byte {
	script, err := os.ReadFile(filepath.Join(v.dir(), name))
	if err != nil || grub.ScriptID(script) == "" {
		return nil
	}
	return script
}

// writeScript replaces a script. As with a slot, GRUB must see the file before its new name; see [transition.complete].
func (r refresh) writeScript(ctx context.Context, v volume, name string, script []byte) error {
	path := filepath.Join(v.dir(), name)
	err := v.writable(ctx, func() error {
		if _, err := durable.WriteIfChanged(path+".new", script, 0o644); err != nil {
			return err
		}
		r.o.step("write script")
		if err := v.checkpoint(ctx); err != nil {
			return err
		}
		r.o.step("script complete")
		if err := durable.Rename(path+".new", path); err != nil {
			return err
		}
		r.o.step("rename script")
		return nil
	})
	if err != nil {
		return fmt.Errorf("write %s on %s: %w", name, v.device, err)
	}
	r.o.step("file system read-only")
	return nil
}

// replaceRecovery copies the running image to the recovery slot. An image that a user has put there stays until the next
// upgrade.
func (r refresh) replaceRecovery(ctx context.Context) error {
	current, err := ReadSlot(r.recovery.path(Recovery))
	if err == nil && (current.ID == r.boot.Image || r.history.RecoveryChosenWith == r.boot.Image) {
		return nil
	}
	source, err := r.state.runningSlotPath(r.boot)
	if err != nil {
		return err
	}
	// COS_RECOVERY is sized for two images, so one of the old ones must go first.
	obsolete := Previous
	if VerifySlot(ctx, r.recovery.path(Recovery)) != nil && VerifySlot(ctx, r.recovery.path(Previous)) == nil {
		obsolete = Recovery
	}
	t := transition{volume: r.recovery, o: r.o}
	err = t.writable(ctx, func() error {
		if err := ctx.Err(); err != nil { // cancellation must not look like damage
			return err
		}
		if err := t.remove(ctx, obsolete); err != nil {
			return err
		}
		if err := t.copy(ctx, source); err != nil {
			return errors.Join(err, durable.RemoveIfExists(t.path(transitionSlot)))
		}
		_, err := os.Stat(t.path(Recovery))
		return t.promote(ctx, Recovery, err == nil)
	})
	if err != nil {
		return fmt.Errorf("copy the running image to the recovery slot: %w", err)
	}
	return nil
}
