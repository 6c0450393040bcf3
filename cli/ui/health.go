package ui

import (
	"slices"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
)

var verdictTones = map[api.SiteVerdict]tone{
	api.SiteHealthy: toneGood, api.SiteUpdating: toneBusy, api.SiteDegraded: toneBad,
}

// Summary returns the verdict on the site as a sentence.
func (s siteState) Summary() badge {
	if s.Status.Site == "" {
		return badge{"The site has not been bootstrapped yet", toneBusy}
	}
	verdict := s.Status.Health.Verdict()
	return badge{"The site is " + string(verdict), verdictTones[verdict]}
}

// CheckBadge returns the state of a check.
func (siteState) CheckBadge(c api.Check) badge {
	switch label := string(c.State); c.State {
	case api.CheckPassing:
		return badge{label, toneGood}
	case api.CheckNotApplicable:
		return badge{label, toneNone}
	case api.CheckInterrupted:
		return badge{label, toneBusy}
	default:
		return badge{label, toneBad}
	}
}

// FaultViews prepares the site's faults for the template "conditions".
func (s siteState) FaultViews() (all []conditionView) {
	for _, f := range s.Status.Faults() {
		v := s.ConditionViews(condition.Reports{f.Report})[0]
		v.Consequences = s.ConditionViews(f.Consequences)
		all = append(all, v)
	}
	return all
}

// maxOverviewMachines is the size above which a site's overview omits the machines that are ready.
const maxOverviewMachines = 10

// OverviewMachines returns the machines that the overview lists.
func (s siteState) OverviewMachines() []machine {
	if len(s.Machines) <= maxOverviewMachines {
		return s.Machines
	}
	return slices.DeleteFunc(slices.Clone(s.Machines), func(m machine) bool { return m.Ready && !m.IsOffline() })
}
