package upgrade

import (
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
)

// QuarantineEntry records that an image failed on a hardware model.
type QuarantineEntry struct {
	ID     string              `json:"id"`
	Model  string              `json:"model"`
	Reason condition.Condition `json:"reason"`
	Since  time.Time           `json:"since"`
}

// release records that a user lifted a quarantine.
type release struct {
	ID     string    `json:"id"`
	Model  string    `json:"model"`
	Reason string    `json:"reason"` // as the user typed it
	Since  time.Time `json:"since"`
}

// LastUpgrade describes the most recent upgrade of the active slot. Recovery upgrades have no trial and are not
// recorded.
type LastUpgrade struct {
	Source  string    `json:"source"`
	Slot    string    `json:"slot"` // active
	From    string    `json:"from"` // id
	To      string    `json:"to"`   // id
	Version string    `json:"version"`
	Started time.Time `json:"started"`
	// Outcome is started, interrupted, good, fell back or rolled back.
	Outcome string              `json:"outcome"`
	Reason  condition.Condition `json:"reason,omitzero"`
}

// IsPending reports whether the upgrade has installed the image with this digest, and has no outcome yet. u may be nil.
func (u *LastUpgrade) IsPending(digest string) bool {
	return u != nil && u.Outcome == OutcomeStarted && Digest(u.To) == digest
}

// Outcomes of an upgrade.
const (
	OutcomeStarted     = "started"
	OutcomeInterrupted = "interrupted" // never stored; derived when no slot holds a started image
	OutcomeGood        = "good"
	OutcomeFellBack    = "fell back"
	OutcomeRolledBack  = "rolled back"
)

// verdict records why the running image failed the agent's health check.
type verdict struct {
	ID     string              `json:"id"`
	Reason condition.Condition `json:"reason"`
	At     time.Time           `json:"at"`
}

// history is /oem/muster/upgrade.json, which the versions in both slots share. Unknown fields are preserved. Reasons are
// only copied and displayed, so an unknown code changes no decision.
type history struct {
	Quarantined    []QuarantineEntry
	LastUpgrade    *LastUpgrade
	FallbackReason condition.Condition
	Bad            *verdict
	RolledBack     string // id
	Inconclusive   string // id
	Released       []release
	// RecoveryChosenWith is the image that was running when a user last chose the recovery image.
	RecoveryChosenWith string
	Script             scriptTrial

	unknown map[string]json.RawMessage
}

func (h *history) fields() map[string]any {
	return map[string]any{
		"quarantined": &h.Quarantined, "last_upgrade": &h.LastUpgrade, "fallback_reason": &h.FallbackReason,
		"bad": &h.Bad, "rolled_back": &h.RolledBack, "excused": &h.Inconclusive, "released": &h.Released,
		"recovery_chosen_with": &h.RecoveryChosenWith, "script": &h.Script,
	}
}

func decodeHistory(data []byte) (h history, err error) {
	if err := json.Unmarshal(data, &h.unknown); err != nil {
		return history{}, err
	}
	for name, into := range h.fields() {
		if raw, ok := h.unknown[name]; ok {
			if err := json.Unmarshal(raw, into); err != nil {
				return history{}, fmt.Errorf("%s: %w", name, err)
			}
			delete(h.unknown, name)
		}
	}
	return h, nil
}

func (h *history) encode() ([]byte, error) {
	all := map[string]any{}
	for name, raw := range h.unknown {
		all[name] = raw
	}
	for name, value := range h.fields() {
		all[name] = value
	}
	data, err := json.MarshalIndent(all, "", "  ")
	return append(data, '\n'), err
}

// isBad reports whether the image with the given ID is the one that most recently failed its health check.
func (h *history) isBad(id string) bool { return h.Bad != nil && h.Bad.ID == id }

func (h *history) findQuarantined(id, model string) *QuarantineEntry {
	i := slices.IndexFunc(h.Quarantined, func(q QuarantineEntry) bool { return q.ID == id && q.Model == model })
	if i < 0 {
		return nil
	}
	return &h.Quarantined[i]
}

// unquarantine removes the image's quarantine entry and reports whether there was one.
func (h *history) unquarantine(id, model string) bool {
	before := len(h.Quarantined)
	h.Quarantined = slices.DeleteFunc(h.Quarantined, func(q QuarantineEntry) bool { return q.ID == id && q.Model == model })
	return len(h.Quarantined) < before
}

// isReleased reports whether a user has lifted the image's quarantine since it was installed. GRUB keeps skipping the
// image on every boot, and those fallbacks must not quarantine it again.
func (h *history) isReleased(id, model string) bool {
	return slices.ContainsFunc(h.Released, func(q release) bool {
		recent := h.LastUpgrade == nil || q.Since.After(h.LastUpgrade.Started)
		return q.ID == id && q.Model == model && recent
	})
}
