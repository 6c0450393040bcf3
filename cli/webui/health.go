package webui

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
const maxOverviewMachines = 50

// OverviewMachines returns the machines that the overview lists, beginning with those that are not ready.
func (s siteState) OverviewMachines() []machine {
	var unready, ready []machine
	for _, m := range s.Machines {
		if m.State().Tone != toneGood {
			unready = append(unready, m)
		} else if len(s.Machines) <= maxOverviewMachines {
			ready = append(ready, m)
		}
	}
	return append(unready, ready...)
}

// Workloads returns each known workload once: the unavailable ones, the application's, and then the cluster's others.
func (s siteState) Workloads() []api.Workload {
	seen := map[[3]string]bool{}
	all := slices.Concat(s.Status.Health.Unavailable, s.Status.Health.Workloads, s.Status.Workloads)
	return slices.DeleteFunc(all, func(w api.Workload) bool {
		key := [3]string{w.Kind, w.Namespace, w.Name}
		isRepeat := seen[key]
		seen[key] = true
		return isRepeat
	})
}
