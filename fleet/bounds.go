package fleet

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/p2p"
)

// Limits on text from a site, in characters.
const maxWordLength, maxMessageLength = 40, 500

// Shorten returns a message from a site as one line of limited length.
func Shorten(message string) string { return shorten(message, maxMessageLength) }

func shorten[T ~string](text T, limit int) T {
	short := fmt.Sprintf("%.*s", limit, text)
	if len(short) < len(text) {
		short += "…"
	}
	return T(sanitize.Line(short))
}

// bounded limits every field of a summary. Otherwise one compromised site could widen every row of the table, fill the
// cache and Prometheus, or cancel out other sites' failures in a sum.
func bounded(s api.Summary) api.Summary {
	count := func(n int) int { return min(max(n, 0), p2p.MaxMembers) }
	b := api.Summary{
		Site: shorten(s.Site, maxWordLength), IsMaster: s.IsMaster, Health: boundedHealth(s.Health), Quorum: s.Quorum,
		Nodes: count(s.Nodes), Ready: count(min(s.Ready, s.Nodes)), Pending: count(s.Pending), Drift: count(s.Drift),
		Target: shorten(s.Target, maxWordLength), Rollout: shorten(s.Rollout, maxWordLength),
		Application: shorten(s.Application, maxWordLength), ApplicationState: shorten(s.ApplicationState, maxWordLength),
		Config: shorten(s.Config, maxWordLength), ConfigState: shorten(s.ConfigState, maxWordLength),
		Versions: map[string]int{}, Conditions: condition.Reports{},
		Generation: s.Generation, RingDeadline: boundedTime(s.RingDeadline),
	}
	versions := slices.Sorted(maps.Keys(s.Versions))
	for _, version := range versions[:min(len(versions), api.MaxSummaryVersions)] {
		b.Versions[shorten(version, maxWordLength)] += count(s.Versions[version])
	}
	for _, r := range s.Conditions[:min(len(s.Conditions), api.MaxSummaryConditions)] {
		b.Conditions = append(b.Conditions, condition.Report{
			Condition: condition.Condition{
				Type: shorten(r.Type, maxWordLength), Code: shorten(r.Code, maxMessageLength), Node: Shorten(r.Node),
				Template: Shorten(r.Template),
			},
			Hostname: shorten(r.Hostname, maxWordLength), Severity: shorten(r.Severity, maxWordLength),
			Message: Shorten(r.Message), Remedy: condition.Remedy{Text: Shorten(r.Remedy.Text)},
		})
	}
	return b
}

// maxChecks leaves room for the checks of a newer version. maxSubjectLength, in characters, fits a workload's kind,
// namespace and name.
const maxChecks, maxSubjectLength = 24, 150

func boundedHealth(h api.Health) (b api.Health) {
	b.LastBackup = boundedTime(h.LastBackup)
	for _, c := range h.Checks[:min(len(h.Checks), maxChecks)] {
		check := api.Check{Name: shorten(c.Name, maxWordLength), State: api.CheckUnknown}
		if slices.Contains(api.CheckStates, c.State) {
			check.State = c.State
		}
		for _, subject := range c.Subjects[:min(len(c.Subjects), api.MaxSubjects)] {
			check.Subjects = append(check.Subjects, shorten(subject, maxSubjectLength))
		}
		b.Checks = append(b.Checks, check)
	}
	return b
}

// boundedTime returns zero for a time that decodes, but cannot be encoded again, such as one with the offset +24:00.
func boundedTime(t time.Time) time.Time {
	if _, err := t.MarshalJSON(); err != nil {
		return time.Time{}
	}
	return t
}
