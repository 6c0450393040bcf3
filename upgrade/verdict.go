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

// IsOnTrial says whether the running image has yet to prove good. Recovery is never on trial, nor is what was rolled back
// and runs until the restart.
func (m *Machine) IsOnTrial() (bool, error) {
	boot, err := m.Booted()
	if err != nil || boot.Slot == Recovery || boot.rolledBack {
		return false, err
	}
	env, err := metadataStore{oem: m.OEM}.readEnv()
	if errors.Is(err, grub.ErrEnvUnreadable) {
		return true, nil // MarkGood makes a new one
	}
	return !slices.Contains(env.Good, boot.Image), err
}

// MarkGood says that the running image proved good; the caller has judged it. An image that fell back before this one
// took over is quarantined now, for only now it is known that the machine was not to blame. Marking twice, in recovery,
// or what was rolled back and runs until the restart, does nothing.
func (m *Machine) MarkGood(o Options) error {
	return m.lockedBriefly("mark the running image good", o, func(boot Boot, store metadataStore) error {
		if boot.Slot == Recovery || boot.rolledBack {
			return nil
		}
		if id, err := readIdentity(m.Root); err != nil {
			return err
		} else if id.ID != boot.Image {
			// A cut before GRUB could see a swap: its kernel, and the root of another image.
			return fmt.Errorf("%w: the boot loader started %.12s and the root is %.12s; restart the machine",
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
			// First: a cut before the environment is written makes this happen again, not never.
			historyErr = store.writeHistory(state.history)
		}
		if historyErr != nil {
			// A full disk must not cost a good image its slot. What fell back stays noted, to be told of later.
			after.FellBack = env.FellBack
		}
		return errors.Join(historyErr, store.writeEnv(env, after))
	})
}

// markGood is the environment in which the running image is good.
func markGood(env grub.Env, boot Boot) grub.Env {
	env.FellBack = ""
	if !slices.Contains(env.Good, boot.Image) {
		// Three fit: newest first, so that the images in the slots are among them.
		env.Good = append([]string{boot.Image}, env.Good...)
		env.Good = env.Good[:min(3, len(env.Good))]
	}
	if boot.Slot == Passive && env.Active.Tries == grub.GoodTries && slices.Contains(env.Good, env.Active.ID) {
		env.Active.Tries-- // it may have been the power: each restart tries it once
	}
	return resetTries(env, boot)
}

// RecordBad notes why the running image is bad, before the machine restarts for GRUB to count.
func (m *Machine) RecordBad(reason condition.Condition, o Options) error {
	return m.lockedBriefly("note why the running image is bad", o, func(boot Boot, store metadataStore) error {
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

// MarkInconclusive notes that the running image has had its time, and that what it lacked to prove good was not its own: a
// machine that is restarted meanwhile may use up its tries, and falls back, but nothing is held against it. It does
// nothing for an image that was found bad before, or was rolled back.
func (m *Machine) MarkInconclusive(o Options) error {
	return m.lockedBriefly("note that the running image had its time", o, func(boot Boot, store metadataStore) error {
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

// Unquarantine lets the image be installed on this hardware again. ErrRefused: it is not quarantined.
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
