package upgrade

import (
	"errors"
	"os"
	"path/filepath"
	"slices"

	"github.com/muster-edge/muster/upgrade/grub"
)

// MarkBooted says that the running image has started as far as the programs that judge it, so that the boot loader
// counts the starts of one that proved good anew. maxTries is how often an image on trial is started, 1 to 9; 0
// leaves that as it is. An environment that cannot be read is left alone: the boot loader does not count with it,
// and MarkGood makes a new one.
func (m *Machine) MarkBooted(maxTries int) error {
	return m.lockedBriefly("tell the boot loader that the image came up", Options{}, func(boot Boot, store metadataStore) error {
		env, err := store.readEnv()
		if errors.Is(err, grub.ErrEnvUnreadable) {
			return nil
		}
		if err != nil {
			return err
		}
		after := env
		if maxTries != 0 {
			// More tries are for other images: one that was passed over, or rolled back, stays so.
			t := &after.Active
			exhausted := t.Tries > 0 && t.Tries >= env.TryLimit(t.ID)
			if boot.Slot == Passive && t.ID != boot.Image && exhausted {
				t.Tries = max(t.Tries, maxTries)
			}
			after.MaxTries = maxTries
		}
		if boot.Slot != Recovery && slices.Contains(env.Good, boot.Image) {
			after = resetTries(after, boot)
			disableHangPanics(m.Root)
		}
		return store.writeEnv(env, after)
	})
}

// disableHangPanics keeps Linux from restarting the machine for what hangs. Once an image is good that is not its fault: a
// slow disk, a file server that is away, the host of a virtual machine that is busy. Where it cannot be said Linux was
// not told to.
func disableHangPanics(root string) {
	for _, op := range []string{"hung_task_panic", "softlockup_panic"} {
		_ = os.WriteFile(filepath.Join(root, "proc/sys/kernel", op), []byte("0\n"), 0)
	}
}

// resetTries is the environment in which the running image was not started yet.
func resetTries(env grub.Env, boot Boot) grub.Env {
	trial := &env.Active
	if boot.Slot == Passive {
		trial = &env.Passive
	}
	if trial.ID == boot.Image {
		*trial = grub.Trial{}
	}
	return env
}
