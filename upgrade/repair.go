package upgrade

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/upgrade/grub"
)

// repair holds the disk operations that run only in recovery, when neither slot is in use.
type repair struct {
	state, recovery, persistent string // devices of the file systems
	store                       metadataStore
	o                           Options
}

func (m *Machine) newRepair(store metadataStore, o Options) repair {
	return repair{m.StateDevice, m.RecoveryDevice, m.PersistentDevice, store, o}
}

// repairState ensures that COS_STATE has a usable file system and the boot loader's script. It keeps existing slots as
// far as they are readable.
func (r repair) repairState(ctx context.Context) error {
	// Check even a mountable file system, because a damaged directory can hide every slot. Skip the check if a user has
	// mounted it.
	if device, err := os.OpenFile(r.state, os.O_RDONLY|syscall.O_EXCL, 0); errors.Is(err, syscall.EBUSY) {
		return r.ensureScript(ctx)
	} else if err == nil {
		_ = device.Close() // opened only as a probe
	}
	if err := runE2fsprogs(ctx, "e2fsck", "-f", "-y", r.state); err != nil {
		if exit, ok := errors.AsType[*exec.ExitError](err); !ok || exit.ExitCode() < 0 { // e2fsck did not run to completion
			return fmt.Errorf("repair %s: %w", LabelState, err)
		}
	}
	if withVolume(r.state, func(volume) error { return nil }) != nil {
		if err := runE2fsprogs(ctx, "mkfs.ext4", "-q", "-F", "-O", Ext4Features, "-b", "4096", "-m", "0", "-N", "1024",
			"-L", LabelState, r.state); err != nil {
			return fmt.Errorf("recreate %s: %w", LabelState, err)
		}
	}
	if err := r.ensureScript(ctx); err != nil {
		return fmt.Errorf("repair %s: %w", LabelState, err)
	}
	r.o.step("repair state")
	return nil
}

// ensureScript writes the boot loader's script if it is missing.
func (r repair) ensureScript(ctx context.Context) error {
	return withVolume(r.state, func(v volume) error {
		if _, err := os.Stat(scriptPath(v.dir())); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return v.writable(ctx, func() error { return WriteScript(v.dir()) })
	})
}

func scriptPath(dir string) string { return filepath.Join(dir, grub.ConfigFile) }

// WriteScript creates the slot directory and then the boot loader's script on COS_STATE or COS_RECOVERY. The script is
// written last, so its presence implies the rest.
func WriteScript(dir string) error {
	for _, made := range []string{filepath.Join(dir, SlotDir), filepath.Dir(scriptPath(dir))} {
		if err := os.MkdirAll(made, 0o755); err != nil {
			return err
		}
	}
	return durable.WriteFile(scriptPath(dir), grub.Config(grub.MenuTimeout), 0o644)
}

// copyRecovery copies the recovery image to the active slot.
func (r repair) copyRecovery(ctx context.Context, v volume, env grub.Env) error {
	return withVolume(r.recovery, func(from volume) error {
		source := from.path(Recovery)
		if _, err := os.Stat(from.path(Previous)); err == nil && VerifySlot(ctx, source) != nil {
			source = from.path(Previous)
		}
		to, err := ReadSlot(source)
		if err != nil {
			return err
		}
		t := transition{volume: v, o: r.o}
		return v.writable(ctx, func() error {
			if err := t.copy(ctx, source); err != nil {
				return errors.Join(err, durable.RemoveIfExists(v.path(transitionSlot)))
			}
			after := env
			if after.Active.ID == to.ID {
				after.Active = grub.Trial{}
			}
			if err := r.store.writeEnv(env, after); err != nil {
				return err
			}
			return t.promote(ctx, Active, false)
		})
	})
}
