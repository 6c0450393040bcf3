package upgrade

import (
	"encoding/json"
	"fmt"
	"slices"
	"time"
)

// QuarantineEntry is an image that fell back on a model of hardware.
type QuarantineEntry struct {
	ID     string    `json:"id"`
	Model  string    `json:"model"`
	Reason string    `json:"reason"`
	Since  time.Time `json:"since"`
}

// LastUpgrade is the last upgrade of active, as far as it is known. Recovery is not tried, so there is none to tell of it.
type LastUpgrade struct {
	Source  string    `json:"source"`
	Slot    string    `json:"slot"` // active
	From    string    `json:"from"` // id
	To      string    `json:"to"`   // id
	Version string    `json:"version"`
	Started time.Time `json:"started"`
	// Outcome is started, interrupted, good, fell back or rolled back.
	Outcome string `json:"outcome"`
	Reason  string `json:"reason,omitempty"`
}

// Outcomes of an upgrade.
const (
	OutcomeStarted     = "started"
	OutcomeInterrupted = "interrupted" // never written: started, and in no slot
	OutcomeGood        = "good"
	OutcomeFellBack    = "fell back"
	OutcomeRolledBack  = "rolled back"
)

// verdict is what the agent found wrong with the image that it ran from.
type verdict struct {
	ID     string    `json:"id"`
	Reason string    `json:"reason"`
	At     time.Time `json:"at"`
}

// history is /oem/muster/upgrade.json. What this version does not know stays.
type history struct {
	Quarantined    []QuarantineEntry
	LastUpgrade    *LastUpgrade
	FallbackReason string
	Bad            *verdict
	RolledBack     string            // id
	Inconclusive   string            // id
	Released       []QuarantineEntry // by hand; Reason is why

	unknown map[string]json.RawMessage
}

func (r *history) fields() map[string]any {
	return map[string]any{
		"quarantined": &r.Quarantined, "last_upgrade": &r.LastUpgrade, "fallback_reason": &r.FallbackReason,
		"bad": &r.Bad, "rolled_back": &r.RolledBack, "excused": &r.Inconclusive, "released": &r.Released,
	}
}

func decodeHistory(data []byte) (r history, err error) {
	if err := json.Unmarshal(data, &r.unknown); err != nil {
		return history{}, err
	}
	for name, into := range r.fields() {
		if raw, ok := r.unknown[name]; ok {
			if err := json.Unmarshal(raw, into); err != nil {
				return history{}, fmt.Errorf("%s: %w", name, err)
			}
			delete(r.unknown, name)
		}
	}
	return r, nil
}

func (r *history) encode() ([]byte, error) {
	all := map[string]any{}
	for name, raw := range r.unknown {
		all[name] = raw
	}
	for name, value := range r.fields() {
		all[name] = value
	}
	data, err := json.MarshalIndent(all, "", "  ")
	return append(data, '\n'), err
}

func (r *history) findQuarantined(id, model string) *QuarantineEntry {
	i := slices.IndexFunc(r.Quarantined, func(q QuarantineEntry) bool { return q.ID == id && q.Model == model })
	if i < 0 {
		return nil
	}
	return &r.Quarantined[i]
}

// unquarantine says whether the image was quarantined.
func (r *history) unquarantine(id, model string) bool {
	before := len(r.Quarantined)
	r.Quarantined = slices.DeleteFunc(r.Quarantined, func(q QuarantineEntry) bool { return q.ID == id && q.Model == model })
	return len(r.Quarantined) < before
}

// isReleased tells that somebody has let the image go since it was installed: the boot loader passes it over
// again at each start.
func (r *history) isReleased(id, model string) bool {
	return slices.ContainsFunc(r.Released, func(q QuarantineEntry) bool {
		return q.ID == id && q.Model == model && (r.LastUpgrade == nil || q.Since.After(r.LastUpgrade.Started))
	})
}
