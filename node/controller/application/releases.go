package application

import (
	"cmp"
	"maps"
	"slices"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/bundle/helm"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// A release that is not among the desired application's charts is obsolete if the version that added it has not passed,
// or if the good one asks to uninstall it. Otherwise it is an orphan: it stays installed, and the nodes keep the bundle
// with its images.

func hasChart(charts []chart, id helm.ID) bool {
	return slices.ContainsFunc(charts, func(c chart) bool { return c.ID == id })
}

// others returns the releases that are not among the attempt's charts, the most recently changed first.
func (a *attempt) others(releases map[helm.ID]helm.Release) []helm.ID {
	ids := slices.SortedFunc(maps.Keys(releases), func(x, y helm.ID) int {
		return cmp.Or(releases[y].Changed.Compare(releases[x].Changed), cmp.Compare(x.String(), y.String()))
	})
	return slices.DeleteFunc(ids, func(id helm.ID) bool { return hasChart(a.charts, id) })
}

// removals returns the obsolete releases. What a bundle uninstalls stays during its trial, so that a rollback need not
// install it again.
func (a *attempt) removals(state rollout.ApplicationState, releases map[helm.ID]helm.Release) (all []chart) {
	for _, id := range a.others(releases) {
		// A later attempt than the current one is from before the site was rebuilt.
		first := releases[id].FirstTrial
		hasNeverPassed := first > state.GoodAttempt && first < state.Attempt
		isUnwanted := state.Mode != rollout.ModeTrial && slices.Contains(a.app.Uninstall, id.String())
		if hasNeverPassed || isUnwanted {
			all = append(all, chart{Chart: helm.Chart{ID: id}, deadline: a.deadline, isRemoval: true})
		}
	}
	return all
}

// changedOrphans returns the charts that restore the orphans which a version has upgraded without passing its trial.
func (c *Controller) changedOrphans(s *site.Snapshot, releases map[helm.ID]helm.Release) (all []chart) {
	state := s.RolloutState.Application
	changed := slices.DeleteFunc(c.attempt.others(releases), func(id helm.ID) bool {
		return releases[id].LastTrial <= state.GoodAttempt
	})
	if len(changed) == 0 || state.Irreversible {
		return nil
	}
	for _, earlier := range earlierApplications(state) {
		values, err := c.Secrets.Values(s.View, earlier.Values)
		if err != nil {
			continue // the next step tries again
		}
		charts, _ := c.chartsOf(earlier, values) // likewise
		for _, chart := range charts {
			if slices.Contains(changed, chart.ID) && !hasChart(all, chart.ID) {
				chart.isOrphan = true
				all = append(all, chart)
			}
		}
	}
	return all
}

// earlierApplications returns the applications that an orphan may come from, the newest first.
func earlierApplications(state rollout.ApplicationState) []rollout.Application {
	return slices.DeleteFunc(append([]rollout.Application{state.Good}, state.Retained...), rollout.Application.IsZero)
}

// retained returns the earlier applications whose charts stay installed when the one on trial passes, the newest first.
func (c *Controller) retained(state rollout.ApplicationState) (all []rollout.Application) {
	left := c.attempt.leftOver
	for _, earlier := range earlierApplications(state) {
		if len(left) == 0 {
			break
		}
		charts, err := c.chartsOf(earlier, nil)
		rest := slices.DeleteFunc(slices.Clone(left), func(id helm.ID) bool { return hasChart(charts, id) })
		if err != nil || len(rest) < len(left) { // this node may not have fetched it yet
			all = append(all, earlier)
			left = rest
		}
	}
	return all
}

func (c *Controller) chartsOf(a rollout.Application, values config.ChartValues) ([]chart, error) {
	app, err := c.Bundles.Load(a.Digest)
	if err != nil {
		return nil, err
	}
	return c.charts(app, values), nil
}

// orphans returns a condition if releases are left over that the application does not uninstall.
func (a *attempt) orphans() condition.Condition {
	var names []string
	for _, id := range a.leftOver {
		if !slices.Contains(a.app.Uninstall, id.String()) {
			names = append(names, id.String())
		}
	}
	slices.Sort(names)
	if len(names) == 0 {
		return condition.Condition{}
	}
	return condition.ReleasesOrphaned.New("version", a.assessor.version, "releases", names)
}
