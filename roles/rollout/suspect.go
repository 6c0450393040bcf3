package rollout

import (
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
)

// Suspect is the member of a baseline whose failure has rolled an image back. That rollback is an experiment: the image is
// quarantined only if the member then works where it failed. The zero value is none.
type Suspect struct {
	// Key and Pods are its entry of [Trial.Baseline].
	Key  uint32 `json:"key"`
	Pods int    `json:"pods,omitempty"`
	// Node is the ID of a changed node. IsLocal means that a pod failed on that node. Otherwise the member failed as a
	// whole, as when its pods fit nowhere.
	Node    string `json:"node"`
	IsLocal bool   `json:"local,omitempty"`
	// RecoveryTime is how long it must work to count as cured.
	RecoveryTime time.Duration `json:"recovery_time,omitempty"`
}

// SuspectToAssess returns a trial whose only member is [State.Suspect], once the rollback has ended. It is zero otherwise.
func (s Input) SuspectToAssess() Trial {
	suspect := s.State.Suspect
	isRollingBack := func(m *Machine) bool {
		step, _ := s.step(m)
		return step.isInProgress()
	}
	if suspect == (Suspect{}) || slices.ContainsFunc(s.Machines, isRollingBack) {
		return Trial{}
	}
	return Trial{
		Subject: Subject{KindUpgrade, s.State.Target.Digest}, Baseline: Members{suspect.Key: suspect.Pods},
		Online: s.onlineKeys(),
	}
}

// concludeExperiment acts on [Assessment.Conclusion].
func (p *planner) concludeExperiment() {
	conclusion := p.Workloads.Conclusion
	if p.State.Suspect == (Suspect{}) || conclusion.IsZero() {
		return
	}
	if m := p.machine(p.State.Suspect.Node); m != nil && conclusion.Code == condition.RollbackCuredWorkload {
		image, _ := p.State.Target.ForPlatform(m.Platform)
		p.quarantine(m, image, bounded(condition.First(p.State.HaltReason...), MaxReasonLength/2))
	}
	p.decide(ConcludeExperiment{bounded(conclusion, MaxReasonLength)})
}

// ConcludeExperiment adds what the rollback has shown to the reason of the halt, which stays. The planner issues it.
type ConcludeExperiment struct{ Conclusion condition.Condition }

func (d ConcludeExperiment) apply(s *State) {
	s.HaltReason = condition.List{condition.First(s.HaltReason...), d.Conclusion}
	s.Suspect = Suspect{}
}

// Describe implements [Decision].
func (d ConcludeExperiment) Describe(name func(string) string) string {
	return d.Conclusion.Report(name).Text()
}
