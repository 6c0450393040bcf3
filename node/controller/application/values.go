package application

import (
	"maps"
	"slices"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
)

// Secrets opens the site's values; *member.Secrets implements it.
type Secrets interface {
	Values(view decisions.View, id string) (config.ChartValues, error)
}

// allValues returns the values of all charts in all pairs. A resource's status may still quote rejected ones.
func (c *Controller) allValues(s *site.Snapshot) (all []string) {
	for _, id := range s.RolloutState.UsedValues() {
		values, _ := c.Secrets.Values(s.View, id) // reconcile reports the errors that matter
		for _, text := range values {
			all = append(all, text.Reveal())
		}
	}
	return all
}

// unusedValues returns a condition if there are values for charts that the application lacks. They may be misspelt.
func unusedValues(app *bundle.Application, values config.ChartValues) condition.Condition {
	charts := chartNames(app)
	unused := slices.DeleteFunc(slices.Sorted(maps.Keys(values)), func(name string) bool {
		return slices.Contains(charts, name)
	})
	if len(unused) == 0 {
		return condition.Condition{}
	}
	return condition.ValuesUnused.New("names", unused, "version", app.Version, "charts", charts)
}
