package upgrade

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/flock"
	"github.com/muster-edge/muster/upgrade/diskcrypt"
	"github.com/muster-edge/muster/upgrade/grub"
)

// State is the output of `muster os status -o json`.
type State struct {
	Booted         string               `json:"booted"` // active, passive or recovery
	Slots          map[string]SlotState `json:"slots"`  // includes Staged if an image is staged
	Quarantined    []QuarantineEntry    `json:"quarantined"`
	LastUpgrade    *LastUpgrade         `json:"last_upgrade"`
	FallbackReason condition.Condition  `json:"fallback_reason,omitzero"`
	Problems       []string             `json:"problems"`            // messages about this boot
	Encrypted      []string             `json:"encrypted,omitempty"` // labels of partitions

	// Model is the hardware model. Quarantine is per model.
	Model string `json:"-"`
}

// SlotState describes a slot.
type SlotState struct {
	Version string `json:"version"`
	Digest  string `json:"digest"` // "sha256:…"
	Good    bool   `json:"good"`
	Tries   int    `json:"tries"`
	// FeatureLevel is that of the slot's muster binary; 0 if unknown.
	FeatureLevel int `json:"feature_level,omitempty"`
	// Verified reports whether every file matches its hash; nil if not checked.
	Verified *bool  `json:"verified,omitempty"`
	Problem  string `json:"problem,omitempty"`
}

// State inspects the slots. With verify, it checks every file, and returns ErrBusy during an upgrade. An unreadable
// slot has its Problem set.
func (m *Machine) State(ctx context.Context, verify bool) (State, error) {
	if verify {
		// Take the lock. A concurrent upgrade could not remount the file system read-only while it is read here.
		unlock, err := m.lock(flock.LockLong)
		if err != nil {
			return State{}, err
		}
		defer unlock()
	}
	s := State{Model: m.Model, Slots: map[string]SlotState{}, Quarantined: []QuarantineEntry{}, Problems: []string{}}
	booted, err := m.Booted()
	if err != nil {
		return State{}, err
	}
	s.Booted = booted.Slot
	s.Problems = append(s.Problems, booted.Problems...)
	if diskcrypt.HasSecrets(m.OEM) {
		s.Encrypted = append(s.Encrypted, LabelOEM)
	}
	if m.IsEncrypted() {
		s.Encrypted = append(s.Encrypted, LabelPersistent)
	}
	store := metadataStore{oem: m.OEM}
	env, err := store.readEnv()
	if errors.Is(err, grub.ErrEnvUnreadable) {
		s.Problems = append(s.Problems, err.Error())
	} else if err != nil {
		return State{}, err
	}
	hist, err := store.readHistory()
	if err != nil {
		return State{}, err
	}
	s.Quarantined = append(s.Quarantined, hist.Quarantined...)
	s.LastUpgrade, s.FallbackReason = hist.LastUpgrade, hist.FallbackReason
	if s.FallbackReason.IsZero() {
		s.FallbackReason = bootLoaderReason(env.FellBack)
	}
	inspect := func(device string, slots ...string) {
		err := withVolume(device, func(v volume) error {
			for _, slot := range slots {
				s.Slots[slot] = v.inspect(ctx, slot, env, verify)
			}
			if _, err := os.Stat(v.path(Previous)); err == nil {
				s.Slots[Previous] = v.inspect(ctx, Previous, env, verify)
			}
			if device == m.StateDevice && isComplete(v.path(transitionSlot)) {
				s.Slots[Staged] = v.inspect(ctx, transitionSlot, env, verify)
			}
			return nil
		})
		if err == nil {
			return
		}
		for _, slot := range slots {
			s.Slots[slot] = SlotState{Problem: err.Error()}
		}
	}
	inspect(m.StateDevice, Active, Passive)
	inspect(m.RecoveryDevice, Recovery)
	if ctx.Err() != nil {
		return State{}, ctx.Err()
	}
	if u := s.LastUpgrade; u != nil && u.Outcome == OutcomeStarted && !s.mayContain(u.To) {
		u.Outcome = OutcomeInterrupted
	}
	return s, nil
}

// PendingDigest returns the digest of the staged image, else of the armed image that has not been assessed yet, else
// "". Unlike State, it mounts at most one slot.
func (m *Machine) PendingDigest() (digest string, err error) {
	hist, err := metadataStore{oem: m.OEM}.readHistory()
	if err != nil {
		return "", err
	}
	if u := hist.LastUpgrade; u != nil && u.Outcome == OutcomeStarted {
		digest = Digest(u.To)
	}
	err = withVolume(m.StateDevice, func(v volume) error {
		if !isComplete(v.path(transitionSlot)) {
			return nil
		}
		staged, err := ReadSlot(v.path(transitionSlot))
		digest = Digest(staged.ID)
		return err
	})
	if err != nil {
		return "", fmt.Errorf("check for a staged image: %w", err)
	}
	return digest, nil
}

// mayContain reports whether the active or passive slot holds the image or is unreadable.
func (s State) mayContain(id string) bool {
	for _, slot := range []string{Active, Passive} {
		if held := s.Slots[slot]; held.Digest == "" || held.Digest == Digest(id) {
			return true
		}
	}
	return false
}

func (v volume) inspect(ctx context.Context, slot string, env grub.Env, verify bool) (s SlotState) {
	id, err := ReadSlot(v.path(slot))
	if err != nil {
		s.Problem = err.Error()
		return s
	}
	s.Version, s.Digest, s.Good = id.Version, Digest(id.ID), slices.Contains(env.Good, id.ID)
	s.FeatureLevel = id.FeatureLevel
	if trial := map[string]grub.Trial{Active: env.Active, Passive: env.Passive}[slot]; trial.ID == id.ID {
		s.Tries = trial.Tries
	}
	if verify {
		err := VerifySlot(ctx, v.path(slot))
		s.Verified = new(err == nil)
		if err != nil {
			s.Problem = err.Error()
		}
	}
	return s
}

// Digest returns the digest of the image with the given ID.
func Digest(id string) string { return "sha256:" + id }
