package fleet

import (
	"encoding/json"
	"maps"
	"slices"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/roles"
)

// health is what must not become worse through a change. The site stores it with the revision, because a change often
// ends at night, and the run that checks it is not the one that made it.
type health struct {
	// Failed has the subjects of each failed check. A check without subjects has failed as a whole.
	Failed map[api.CheckName][]string `json:"failed,omitempty"`
}

// healthOf omits the revision check, because the status of the change covers it. It also omits interrupted checks: they
// are expected to pass again, so they excuse no later failure.
func healthOf(s api.Summary) health {
	h := health{Failed: map[api.CheckName][]string{}}
	for _, c := range s.Health.Failed() {
		if c.Name != api.CheckRevision {
			h.Failed[c.Name] = c.Subjects
		}
	}
	return h
}

// healthBefore returns the site's health before a revision. Without a record, it assumes that the site was healthy.
func healthBefore(r roles.Revision) (h health) {
	if json.Unmarshal([]byte(r.HealthBefore), &h) != nil {
		return health{}
	}
	return h
}

// encode returns at most [roles.MaxHealthBeforeLength] bytes. To fit, it records the checks with the most subjects as
// having failed as a whole.
func (h health) encode() string {
	h.Failed = maps.Clone(h.Failed)
	bySubjects := func(a, b api.CheckName) int { return len(h.Failed[a]) - len(h.Failed[b]) }
	for {
		text, _ := json.Marshal(h) // it has no value that could fail
		if len(text) <= roles.MaxHealthBeforeLength {
			return string(text)
		}
		largest := slices.MaxFunc(slices.Sorted(maps.Keys(h.Failed)), bySubjects)
		if len(h.Failed[largest]) == 0 {
			return ""
		}
		h.Failed[largest] = nil
	}
}

// regressions returns the sorted names of the checks that fail, for the site or for a subject, and did not before.
func (h health) regressions(before health) (names []string) {
	for name, subjects := range h.Failed {
		known, hadFailed := before.Failed[name]
		isNew := func(subject string) bool { return !slices.Contains(known, subject) }
		hasSpread := len(known) > 0 && (len(subjects) == 0 || slices.ContainsFunc(subjects, isNew))
		if !hadFailed || hasSpread {
			names = append(names, string(name))
		}
	}
	slices.Sort(names)
	return names
}
