package checks

import (
	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
)

// trialChecks are the node's own checks that a new image or configuration can break. Package assessment itself waits
// for Kubernetes and the custom check. The others depend on free space, the hardware, the uplink or the application.
var trialChecks = []api.CheckName{api.CheckLedger, api.CheckPodNetwork}

// Failures returns the checks that a change on trial must pass, and whose last probe on this node has not.
func (m *Monitor) Failures(s *site.Snapshot) (all []health.Failure) {
	evaluation := m.currentEvaluation()
	hasWorkingDisk := m.Probers[api.CheckDisks].Latest().State.IsOK() // without free space, the kubelet evicts pods
	for _, name := range trialChecks {
		r := m.Probers[name].Latest()
		if r.State.IsOK() {
			continue
		}
		isAlone := evaluation.Failing[name] == 1 && (evaluation.Passing[name] > 0 || s.IsSingleNode())
		all = append(all, health.Failure{
			Check:   name,
			Cause:   condition.First(condition.First(r.Causes...), condition.CheckNotRun.New("check", name)),
			IsLocal: m.Probers[name].Result().State == api.CheckFailing && isAlone && hasWorkingDisk,
		})
	}
	return all
}

// PassingChecks returns the checks that pass on this node, and must still do so with a new configuration. It
// includes the disks, which only tell whether a lack of free space is older than the configuration.
func (m *Monitor) PassingChecks() (names []string) {
	for _, name := range append([]api.CheckName{api.CheckDisks}, trialChecks...) {
		if m.Probers[name].Latest().State == api.CheckPassing {
			names = append(names, string(name))
		}
	}
	return names
}
