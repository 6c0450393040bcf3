package upgrade

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/upgrade/grub"
)

// IsOnTrial reports whether the running image has yet to pass its health check. The recovery image is never on trial,
// nor is an image that has been rolled back and is only waiting for the reboot.
func (m *Machine) IsOnTrial() (bool, error) {
	boot, err := m.Booted()
	if err != nil || boot.Slot == Recovery || boot.rolledBack {
		return false, err
	}
	env, err := metadataStore{oem: m.OEM}.readEnv()
	if errors.Is(err, grub.ErrEnvUnreadable) {
		return true, nil // MarkGood replaces it
	}
	return !slices.Contains(env.Good, boot.Image), err
}

// MarkGood records that the running image passed the caller's health check. If the machine fell back from another
// image, that image is quarantined now, because only now is the machine itself known to be healthy. MarkGood is
// idempotent, and does nothing in recovery or after a rollback.
func (m *Machine) MarkGood(o Options) error {
	return m.lockedBriefly("mark the running image as good", o, func(boot Boot, store metadataStore) error {
		if boot.Slot == Recovery || boot.rolledBack {
			return nil
		}
		if id, err := readIdentity(m.Root); err != nil {
			return err
		} else if id.ID != boot.Image {
			// Power failed before the swap was visible to GRUB: the kernel and the root come from different images.
			return fmt.Errorf("%w: the boot loader loaded image %.12s, but the root file system is from %.12s; "+
				"run `muster node reboot`",
				ErrDamaged, boot.Image, id.ID)
		}
		disableHangPanics(m.Root)
		env, err := store.readEnv()
		if errors.Is(err, grub.ErrEnvUnreadable) {
			return store.createEnv(grub.Env{Good: []string{boot.Image}})
		}
		if err != nil {
			return err
		}
		after := markGood(env, boot)
		hist, historyErr := store.readHistory()
		state := bootState{boot, env, hist, m.Model}
		if historyErr == nil && state.recordOutcome(time.Now().UTC()) {
			// Write the history first, so that a power failure in between repeats this step instead of losing it.
			historyErr = store.writeHistory(state.history)
		}
		if historyErr != nil {
			// A full disk must not prevent marking the image good. Keep the fallback record for a later attempt.
			after.FellBack = env.FellBack
		}
		return errors.Join(historyErr, store.writeEnv(env, after))
	})
}

// markGood returns env with the running image marked good.
func markGood(env grub.Env, boot Boot) grub.Env {
	env.FellBack = ""
	if !slices.Contains(env.Good, boot.Image) {
		// Keep the newest three, which include the images in both slots.
		env.Good = append([]string{boot.Image}, env.Good...)
		env.Good = env.Good[:min(3, len(env.Good))]
	}
	if boot.Slot == Passive && env.Active.Tries == grub.GoodTries && slices.Contains(env.Good, env.Active.ID) {
		env.Active.Tries-- // power failures may be the cause, so retry it once per reboot
	}
	return resetTries(env, boot)
}

// RecordBad records why the running image is bad. The caller then reboots, and GRUB counts the attempt.
func (m *Machine) RecordBad(reason condition.Condition, o Options) error {
	return m.lockedBriefly("record the failed health check", o, func(boot Boot, store metadataStore) error {
		hist, err := store.readHistory()
		if err != nil {
			return err
		}
		hist.Bad = &verdict{boot.Image, reason, time.Now().UTC()}
		if hist.Inconclusive == boot.Image {
			hist.Inconclusive = ""
		}
		return store.writeHistory(hist)
	})
}

// MarkInconclusive records that the health check timed out for reasons unrelated to the running image. If reboots then
// exhaust the image's boot attempts, the machine falls back, but the image is not quarantined. MarkInconclusive does
// nothing for an image that was recorded as bad or rolled back.
func (m *Machine) MarkInconclusive(o Options) error {
	return m.lockedBriefly("record the inconclusive health check", o, func(boot Boot, store metadataStore) error {
		hist, err := store.readHistory()
		if err != nil {
			return err
		}
		if boot.rolledBack || hist.Inconclusive == boot.Image || hist.isBad(boot.Image) {
			return nil
		}
		hist.Inconclusive = boot.Image
		return store.writeHistory(hist)
	})
}

// Unquarantine allows the image on this hardware again. It returns ErrRefused if the image is not quarantined.
func (m *Machine) Unquarantine(id, reason string, o Options) error {
	id = strings.TrimPrefix(id, "sha256:")
	return m.locked("unquarantine", o, func(_ Boot, store metadataStore) error {
		hist, err := store.readHistory()
		if err != nil {
			return err
		}
		if !hist.unquarantine(id, m.Model) {
			return fmt.Errorf("%w: image %s is not quarantined on this hardware", ErrRefused, id)
		}
		hist.Released = append(hist.Released, release{id, m.Model, reason, time.Now().UTC()})
		return store.writeHistory(hist)
	})
}
