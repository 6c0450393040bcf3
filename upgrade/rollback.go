package upgrade

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/upgrade/grub"
)

// Rollback makes the passive slot boot next and prevents further attempts of the active one. It returns ErrRefused if a
// slot is unreadable, both hold the same image, or (unless forced) the passive image is not marked good or too old
// for the site.
func (m *Machine) Rollback(o Options) error {
	return m.locked("roll back", o, func(_ Boot, store metadataStore) error {
		env, err := store.readEnv()
		if err != nil {
			return err
		}
		return withVolume(m.StateDevice, func(v volume) (err error) {
			active, err := ReadSlot(v.path(Active))
			if err != nil {
				return fmt.Errorf("%w: the active slot is unreadable, so the passive slot boots next anyway: %w",
					ErrRefused, err)
			}
			passive, err := ReadSlot(v.path(Passive))
			switch {
			case err != nil:
				return fmt.Errorf("%w: the passive slot is unreadable: %w", ErrRefused, err)
			case passive.ID == active.ID:
				return fmt.Errorf("%w: both slots contain %s", ErrRefused, displayName(active))
			case !slices.Contains(env.Good, passive.ID) && !o.Force:
				return fmt.Errorf("%w: %s in the passive slot has not passed a health check; "+
					"use --force to boot it anyway",
					ErrRefused, displayName(passive))
			}
			if err := m.checkLevel(v.path(Passive), o); err != nil {
				return err
			}
			hist, err := store.readHistory()
			if err != nil {
				return err
			}
			// Write the marker first: otherwise the agent could mark the image good and undo the rollback.
			marker := filepath.Join(m.Run, rolledBackFile)
			if err := os.WriteFile(marker, []byte(active.ID), 0o600); err != nil {
				return err
			}
			defer func() {
				if err != nil {
					err = errors.Join(err, durable.RemoveIfExists(marker))
				}
			}()
			hist.RolledBack = active.ID
			hist.FallbackReason = condition.ImageRolledBackManually.New("image", displayName(active))
			if s := hist.LastUpgrade; s != nil && s.To == active.ID {
				s.Outcome, s.Reason = OutcomeRolledBack, condition.Condition{}
			}
			if err := store.writeHistory(hist); err != nil {
				return err
			}
			after := env
			after.Good = slices.DeleteFunc(slices.Clone(env.Good), func(id string) bool { return id == active.ID })
			after.Active = grub.Trial{ID: active.ID, Tries: max(env.MaxTries, 1)}
			after.NextEntry = ""
			if passiveTrial := after.Passive; passiveTrial.ID == passive.ID && o.Force {
				after.Passive = grub.Trial{}
			}
			return store.writeEnv(env, after)
		})
	})
}
