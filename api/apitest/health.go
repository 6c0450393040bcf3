// Package apitest builds responses of the node API for tests.
package apitest

import (
	"slices"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
)

// Health returns the health of a site at which all checks pass, except for the given ones.
func Health(except ...api.Check) (h api.Health) {
	for _, name := range api.CheckNames {
		h.Checks = append(h.Checks, api.Check{Name: name, State: api.CheckPassing})
	}
	for _, c := range except {
		h.Checks[slices.Index(api.CheckNames, c.Name)] = c
	}
	return h
}

// Failing returns a failing check. Its subjects are the nodes that the causes are about.
func Failing(name api.CheckName, causes ...condition.Condition) api.Check {
	c := api.Check{Name: name, State: api.CheckFailing, Causes: condition.List(causes).Explain(nil)}
	for _, cause := range causes {
		if cause.Node != "" {
			c.Subjects = append(c.Subjects, cause.Node)
		}
	}
	return c
}
