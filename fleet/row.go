package fleet

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/duration"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/roles/rollout"
)

// State is the state of a site, as seen from this machine.
type State string

// The states of a site. Those of a site whose master responds are the values of [api.SiteVerdict].
const (
	StateConflict    State = "conflict"    // another site ID, an unconfirmed generation or a clone responds
	StateRescue      State = "rescue"      // a machine runs no agent, and waits to be repaired
	StateDegraded    State = "degraded"    // it responds, and a check has failed
	StateStalled     State = "stalled"     // it works, but its change waits for a ring that makes no progress
	StateRefused     State = "refused"     // it does not accept the user's key, or a relay rejects it
	StateError       State = "error"       // the query failed for another reason
	StateUnconfirmed State = "unconfirmed" // a master responds, but no user has accepted it
	StateOffline     State = "offline"     // it responded before
	StateUnknown     State = "unknown"     // neither the site nor any of its relays responds
	StateForming     State = "forming"     // machines respond, but none is a master yet
	StateNew         State = "new"         // it is not accepted, and does not respond
	StateUpdating    State = "updating"    // a planned change interrupts a check
	StateHealthy     State = "healthy"
)

// States lists all states, the most urgent first.
var States = []State{
	StateConflict, StateRescue, StateDegraded, StateRefused, StateError, StateUnconfirmed, StateOffline, StateUnknown,
	StateStalled, StateForming, StateUpdating, StateHealthy, StateNew,
}

// Row is a site as `muster fleet -o json` shows it.
type Row struct {
	Name   string            `json:"name"`
	Labels map[string]string `json:"labels,omitempty"`
	State  State             `json:"state"`
	Reason string            `json:"reason,omitempty"`
	// Summary is the last authenticated response, and SeenAt its time. They remain while the site is offline.
	Summary api.Summary `json:"summary,omitzero"`
	SeenAt  time.Time   `json:"seen_at,omitzero"`
	// PinChanges describe how the site differs from its pins. HasNewToken is set if that includes its token.
	PinChanges  []string `json:"pin_changes,omitempty"`
	HasNewToken bool     `json:"new_token,omitempty"`
	// Rescues are the nodes in rescue mode.
	Rescues []RescueRow `json:"rescues,omitempty"`
	// Unjoined are the machines that have the site's token and reach a relay, but are not its nodes.
	Unjoined []UnjoinedRow `json:"unjoined,omitempty"`
	// IsOutdated is set if a machine has a token that was replaced.
	IsOutdated bool `json:"outdated,omitempty"`
	// CheckedAt is the time of the last attempt.
	CheckedAt time.Time `json:"checked_at,omitzero"`
}

// IsUp reports whether the pinned site responded to the last attempt.
func (r Row) IsUp() bool { return r.Summary.Site != "" && !r.IsStale() && r.State != StateUnconfirmed }

// IsQuiet reports whether the site is healthy, and has no drift, nothing outdated and no unfinished change.
func (r Row) IsQuiet() bool {
	s := r.Summary
	isIdle := (s.Rollout == "" || s.Rollout == rollout.PhaseDone) && s.ConfigState != api.ConfigurationProgressing
	isCurrent := s.Drift == 0 && !r.IsOutdated && !r.awaitsAdmin()
	hasFailedChange := s.ConfigState == api.ConfigurationHalted || s.ApplicationState == rollout.ModeFailed
	isSettled := isIdle && !hasFailedChange
	return r.State == StateHealthy && isCurrent && isSettled
}

func (r Row) awaitsAdmin() bool { return len(r.Unjoined)+len(r.PinChanges) > 0 }

// withStall reports a change that is overdue. The deadline also passes if nobody runs `muster fleet apply` any more.
func withStall(r Row) Row {
	deadline := r.Summary.RingDeadline
	if r.State == StateHealthy && !deadline.IsZero() && !time.Now().Before(deadline) {
		r.State = StateStalled
		r.Reason = strings.TrimSpace("The site works, but a change for it is held up. `muster fleet apply --dry-run` " +
			"names the cause. " + r.Reason)
	}
	return r
}

// IsStale reports whether the row's summary is from an earlier attempt than the last.
func (r Row) IsStale() bool { return r.SeenAt.Before(r.CheckedAt) }

// Cells are the columns of a [Row] that depend on a response. They are empty if there never was one.
type Cells struct{ Ready, Version, Application, Rollout, Config, Drift, Backup, Seen string }

// Cells formats the row for display.
func (r Row) Cells() (c Cells) {
	s := r.Summary
	if r.SeenAt.IsZero() {
		return c
	}
	c.Ready = fmt.Sprintf("%d/%d", s.Ready, s.Nodes)
	c.Seen = duration.ShortHumanDuration(max(0, time.Since(r.SeenAt)))
	if s.Pending > 0 {
		c.Ready += fmt.Sprintf(" +%d pending", s.Pending)
	}
	c.Version = shorten(strings.Join(slices.Sorted(maps.Keys(s.Versions)), ","), maxWordLength)
	c.Application = s.Application
	if s.Application != "" && s.ApplicationState != rollout.ModeInstalled {
		c.Application += " " + string(s.ApplicationState)
	}
	c.Rollout = strings.TrimSpace(s.Target + " " + string(s.Rollout))
	c.Config = s.Config
	if s.ConfigState != "" && s.ConfigState != api.ConfigurationDone && s.ConfigState != api.ConfigurationNone {
		c.Config += " " + string(s.ConfigState)
	}
	if s.Drift > 0 {
		c.Drift = fmt.Sprint(s.Drift)
	}
	if at := s.Health.LastBackup; !at.IsZero() {
		c.Backup = duration.ShortHumanDuration(max(0, time.Since(at)))
	}
	return c
}

// LabelText returns the labels in the syntax of a selector.
func (r Row) LabelText() string { return labels.Set(r.Labels).String() }

// Search returns the rows that contain every word of query, in a column, a label or the title of a condition.
func Search(rows []Row, query string) []Row {
	words := strings.Fields(strings.ToLower(query))
	return slices.DeleteFunc(slices.Clone(rows), func(r Row) bool {
		c := r.Cells()
		text := fmt.Sprintln(r.Name, r.LabelText(), r.State, r.Reason, c.Version, c.Application, c.Rollout, c.Config)
		for _, report := range r.Summary.Conditions {
			text += " " + report.Title()
		}
		text = strings.ToLower(text)
		return slices.ContainsFunc(words, func(word string) bool { return !strings.Contains(text, word) })
	})
}

// Sort puts problems first and the sites that are not installed yet last, and otherwise sorts by name.
func Sort(rows []Row) {
	rank := func(r Row) int {
		if r.IsQuiet() {
			return 2*slices.Index(States, r.State) + 1
		}
		return 2 * slices.Index(States, r.State)
	}
	slices.SortFunc(rows, func(a, b Row) int { return cmp.Or(rank(a)-rank(b), cmp.Compare(a.Name, b.Name)) })
}

// StateCount is the number of sites in one state.
type StateCount struct {
	State State
	Sites int
}

// Count counts the rows by state, in the order of [States]. It omits states without sites.
func Count(rows []Row) (all []StateCount) {
	counts := map[State]int{}
	for _, r := range rows {
		counts[r.State]++
	}
	for _, state := range States {
		if counts[state] > 0 {
			all = append(all, StateCount{state, counts[state]})
		}
	}
	return all
}

// WriteRows writes the table of `muster fleet`.
func WriteRows(w io.Writer, rows []Row, wide bool) error {
	header := []string{"SITE", "STATE", "READY", "VERSION", "APP", "ROLLOUT", "CONFIG", "DRIFT", "BACKUP", "SEEN", "REASON"}
	if wide {
		header = slices.Insert(header, 1, "LABELS")
	}
	return api.WriteTable(w, header, rows, func(r Row) []string {
		c := r.Cells()
		cells := []string{
			r.Name, string(r.State), c.Ready, c.Version, c.Application, c.Rollout, c.Config, c.Drift, c.Backup, c.Seen,
			r.Reason,
		}
		if wide {
			return slices.Insert(cells, 1, r.LabelText())
		}
		return cells
	})
}
