package rollout

import (
	"maps"
	"slices"

	"github.com/muster-edge/muster/api/condition"
)

// Trial is the assessment of an OS image or a configuration by the cluster's workloads. It begins with the first lease
// for the change, and lasts until no online node has yet to make it: a drained node runs few pods, so the evidence often
// comes when the next drain moves pods onto it. The zero value is no trial.
type Trial struct {
	// Subject names the target's digest, or the configuration's revision.
	Subject
	// Baseline holds the keys of at most MaxWorkloads workloads that have worked without the change, in ascending order.
	Baseline []uint32 `json:"baseline"`
	// IsLate means that the site had accepted the change already, as when a spare catches up. A failure then rolls back only
	// the node on which it occurs.
	IsLate bool `json:"late,omitempty"`
}

// Assessment is what the coordinator concludes from the cluster's workloads. The zero value holds nothing up.
type Assessment struct {
	// Working holds the keys of the workloads that must survive the next lease.
	Working []uint32
	// Wait is set while a workload has yet to settle. No lease for a change is granted, confirmed or released meanwhile.
	Wait condition.Condition
	// Failure is evidence against the change, and FailedOn the ID of the node on which it was seen.
	Failure  condition.Condition
	FailedOn string
	// LastPods holds a condition for each node that must not reboot, by ID. Such a node runs the last ready pods of a
	// workload whose other pods do not start.
	LastPods map[string]condition.Condition
}

// Reason returns what the assessment holds up, for display.
func (a Assessment) Reason() condition.Condition {
	for _, id := range slices.Sorted(maps.Keys(a.LastPods)) {
		a.Wait = condition.First(a.Wait, a.LastPods[id])
	}
	return a.Wait
}

// Regression is a configuration that has broken a workload. The nodes that applied it return to the previous one.
type Regression struct {
	Failure
	Reason condition.Condition `json:"reason"`
	// IsLate is as in [Trial].
	IsLate bool `json:"late,omitempty"`
}

// Reverts reports whether a node must leave the configuration with this ID.
func (r Regression) Reverts(configuration, node string) bool {
	return r.Subject == Configuration(configuration) && (!r.IsLate || r.Node == node)
}

// trialSubject returns the change that the restart makes, or zero if workloads do not assess it.
func (r restart) trialSubject() Subject {
	switch {
	case r.isRollback(), r.WithoutKubernetes:
	case r.isUpgrade():
		return Subject{KindUpgrade, r.State.Target.Digest}
	case r.subject == Configuration(r.Configuration):
		return r.subject
	}
	return Subject{}
}

// TrialToAssess returns the trial in progress, or else the one that is about to begin. isDue reports whether a lease
// for a change waits only for the [Assessment]. The trial is zero if there is nothing to assess.
func (s Input) TrialToAssess() (trial Trial, isDue bool) {
	s.Workloads = Assessment{}
	s.Gate = condition.Condition{} // the gates are evaluated last, and may open at any time
	for _, r := range s.restarts() {
		if subject := r.trialSubject(); !subject.IsZero() && r.waitReason() == nil {
			if s.State.Trial.IsZero() {
				return s.newTrial(subject), true
			}
			return s.State.Trial, true
		}
	}
	return s.State.Trial, false
}

func (s *Input) newTrial(subject Subject) Trial {
	if subject.Kind == KindConfiguration { // most nodes may have applied it at once, without a restart
		return Trial{Subject: subject, IsLate: !s.ConfigurationPending}
	}
	return Trial{Subject: subject, IsLate: !s.isOSNew() && !s.State.TrialInterrupted}
}

// HasChange reports whether a machine runs the image or the configuration that is on trial.
func (s *Input) HasChange(t Trial, m *Machine) bool {
	if t.Kind == KindConfiguration {
		return m.Configuration.ID == t.ID
	}
	return s.runsTarget(m)
}

// awaitsChange reports whether an online machine has yet to make the change that is on trial, or is making it.
func (s *Input) awaitsChange(m *Machine) bool {
	if t := s.State.Trial; t.Kind == KindConfiguration {
		return s.hasYetToTry(m) || s.State.Leases[m.ID].Subject == t.Subject
	}
	return s.isUpgrading(m)
}

// recordBaseline begins or continues the trial of a restart that is about to get its lease. It reports whether there are
// workloads to assess.
func (p *planner) recordBaseline(r restart) bool {
	subject, trial := r.trialSubject(), p.State.Trial
	if subject.IsZero() || len(p.Workloads.Working) == 0 {
		return false
	}
	if trial.Subject != subject {
		trial = p.newTrial(subject)
	}
	trial.Baseline = slices.Sorted(slices.Values(p.Workloads.Working[:min(len(p.Workloads.Working), MaxWorkloads)]))
	if trial.Subject != p.State.Trial.Subject || !slices.Equal(trial.Baseline, p.State.Trial.Baseline) {
		p.decide(SetTrial{trial})
	}
	return true
}

// checkTrial keeps a configuration from replacing the trial of an image while a node is trying that.
func (r restart) checkTrial() condition.List {
	if r.State.Trial.Kind != KindUpgrade || r.trialSubject().Kind != KindConfiguration {
		return nil
	}
	return r.awaitOtherLeases()
}

// awaitOtherLeases waits for the other nodes that hold a lease, unless they are on hold or overdue.
func (r restart) awaitOtherLeases() condition.List {
	for _, o := range r.Machines {
		hasLease := r.isLeased(o) && !r.isHeld(o.ID)
		if o != r.m && hasLease && r.timeInStep(o) < requestedRestartTimeout {
			return condition.WaitingForReboot.New("node", o.ID).List()
		}
	}
	return nil
}

// checkLastPods keeps a change from taking the last node on which a workload runs.
func (r restart) checkLastPods() condition.List {
	if r.trialSubject().IsZero() || !r.reboots() {
		return nil
	}
	return r.Workloads.LastPods[r.m.ID].List()
}

// assessTrial acts on the workloads' evidence, and ends the trial once there is none to come.
func (p *planner) assessTrial() {
	trial, w := p.State.Trial, p.Workloads
	isWithdrawn := trial.Kind == KindConfiguration && trial.ID != p.Configuration
	switch m := p.machine(w.FailedOn); {
	case trial.IsZero():
	case isWithdrawn:
		p.decide(SetTrial{})
	case m != nil:
		p.failTrial(m, bounded(w.Failure, MaxReasonLength))
	case w.Wait.IsZero() && !slices.ContainsFunc(p.Machines, p.awaitsChange):
		p.decide(SetTrial{})
	}
}

func (p *planner) failTrial(m *Machine, reason condition.Condition) {
	if p.State.Trial.Kind == KindUpgrade {
		p.quarantine(m, m.Running, bounded(reason, MaxReasonLength/2))
	}
	p.decide(FailTrial{Node: m.ID, Reason: reason})
}

// haltForLastPods halts the rollout if a node that has yet to upgrade still must not reboot after the wait for evidence.
// The image may be good, so it is neither quarantined nor rolled back.
func (p *planner) haltForLastPods() {
	if !p.Workloads.Wait.IsZero() || !p.upgradeDeferral().IsZero() {
		return
	}
	for _, id := range slices.Sorted(maps.Keys(p.Workloads.LastPods)) {
		m := p.machine(id)
		if m == nil { // it was removed after the assessment
			continue
		}
		step, image := p.step(m)
		reason := p.upgradeOf(m, image).waitReason()
		if step == Waiting && reason.Has(condition.LastReadyPod) {
			p.halt(m, bounded(reason[0], MaxReasonLength))
		}
	}
}

// Decisions about the trial of an image or a configuration. The planner issues them, see [Next].
type (
	// SetTrial begins a trial, updates its baseline, or ends it if the trial is zero.
	SetTrial struct{ Trial Trial }
	// ConfirmLease lets the holder of a provisional lease restart.
	ConfirmLease struct{ ID string }
	// FailTrial halts the change because it has broken a workload on a node, and begins the rollback.
	FailTrial struct {
		Node   string
		Reason condition.Condition
	}
)

func (d SetTrial) apply(s *State) {
	if s.Trial.Kind == KindUpgrade {
		s.TrialInterrupted = d.Trial.Kind == KindConfiguration && !s.Trial.IsLate
	}
	s.Trial = d.Trial
}

func (d ConfirmLease) apply(s *State) {
	if lease, has := s.Leases[d.ID]; has {
		lease.Provisional = false
		s.Leases[d.ID] = lease
	}
}

func (d FailTrial) apply(s *State) {
	trial := s.Trial
	s.Trial = Trial{}
	if trial.Kind == KindConfiguration {
		s.Regression = Regression{Failure{trial.Subject, d.Node}, d.Reason, trial.IsLate}
		return
	}
	s.HaltReason = condition.List{d.Reason, condition.HaltedByWorkload.New()}
	s.HaltedBy = d.Node
	s.Undo = true
	if trial.IsLate {
		s.UndoOnly = d.Node
	}
}

// Describe implements [Decision].
func (d SetTrial) Describe(func(string) string) string {
	if d.Trial.IsZero() {
		return "the cluster's workloads are no longer watched"
	}
	return "recorded which of the cluster's workloads must survive the change"
}

// Describe implements [Decision].
func (d ConfirmLease) Describe(name func(string) string) string {
	return name(d.ID) + " is drained, and no workload holds up its reboot"
}

// Describe implements [Decision].
func (d FailTrial) Describe(name func(string) string) string {
	return "rolling back the change: " + d.Reason.Report(name).Text()
}
