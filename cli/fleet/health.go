package fleet

import (
	"encoding/json"
	"slices"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// health is what must not become worse through a change. The site stores it with the revision, because a change often
// ends at night, and the run that checks it is not the one that made it.
type health struct {
	Unhealthy bool `json:"unhealthy,omitempty"`
	// The other fields tell whether an unhealthy site has a further problem.
	Ready  int              `json:"ready,omitempty"`
	Errors []condition.Type `json:"errors,omitempty"`
}

func healthOf(s api.Summary) health {
	h := health{Unhealthy: !s.Healthy, Ready: s.Ready}
	for _, r := range s.Conditions.WithSeverity(condition.Error) {
		h.Errors = append(h.Errors, r.Type)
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

func (h health) encode() string {
	text, _ := json.Marshal(h) // it has no value that could fail
	if len(text) > roles.MaxHealthBeforeLength {
		return ""
	}
	return string(text)
}

func (h health) isWorseThan(before health) bool {
	isNew := func(t condition.Type) bool { return !slices.Contains(before.Errors, t) }
	hasNewProblem := !before.Unhealthy || h.Ready < before.Ready || slices.ContainsFunc(h.Errors, isNew)
	return h.Unhealthy && hasNewProblem
}
