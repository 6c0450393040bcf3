package rollout

import (
	"crypto/sha256"
	"encoding/binary"
	"maps"
	"slices"

	"github.com/muster-edge/muster/api/condition"
)

// Trial is the assessment of an OS image or a configuration by the cluster's workloads. It begins with the first lease
// for the change. It lasts until no online node has yet to make the change, and every member of its baseline works: a
// drained node runs few pods, so the evidence often comes when the next drain moves pods onto it. The zero value is no
// trial.
type Trial struct {
	// Subject names the target's digest, or the configuration's revision.
	Subject
	// Baseline holds the at most MaxWorkloads workloads and declared requests that worked when the trial began.
	Baseline Members `json:"baseline"`
	// Online holds the keys of the at most maxTrialNodes nodes that were online when the trial began.
	Online []uint32 `json:"online"`
	// IsLate means that the site had accepted the change already, as when a spare catches up. Only the nodes with a lease
	// are then assessed, and LastNode, which is the ID of the last one to get a lease. A failure rolls back only the node on
	// which it occurs.
	IsLate   bool   `json:"late,omitempty"`
	LastNode string `json:"last_node,omitempty"`
	// IsStalled means that the current wait has been [Assessment.IsStalled]. It outlasts a change of coordinator.
	IsStalled bool `json:"stalled,omitempty"`
}

// Members maps the key of each workload or declared request to its number of working pods.
type Members map[uint32]int

func (m Members) has(key uint32) bool {
	_, isMember := m[key]
	return isMember
}

// WasOnline reports whether the node with this ID was online when the trial began.
func (t Trial) WasOnline(id string) bool { return slices.Contains(t.Online, nodeKey(id)) }

func nodeKey(id string) uint32 {
	sum := sha256.Sum256([]byte(id))
	return binary.BigEndian.Uint32(sum[:])
}

// Assessment is what the coordinator concludes from the cluster's workloads. The zero value holds nothing up.
type Assessment struct {
	// Working is the baseline for a trial that begins now.
	Working Members
	// Wait is set while a member of the baseline does not work. No lease for a change is granted meanwhile, and the trial
	// does not end. At first, the leases that exist are neither confirmed nor released.
	Wait condition.Condition
	// AwaitsRestart means that only the end of a restart can end the wait, so a drained node may reboot.
	AwaitsRestart bool
	// IsStalled means that the wait has outlasted the start of a pod. It then holds no lease, and so no cordon.
	IsStalled bool
	// Skipped holds the keys of the members that would stall the change, and leave the baseline for [State.SkipsGates].
	Skipped []uint32
	// Failure is evidence against the change, and Suspect is the member that has failed.
	Failure condition.Condition
	Suspect Suspect
	// Conclusion is what the rollback has shown about [State.Suspect], or zero while that is open.
	Conclusion condition.Condition
	// LastPods holds a condition for each node that must not reboot, by ID. Such a node runs the last working pods of a
	// workload whose other pods do not start. That workload need not be in the baseline.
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
	t := Trial{Subject: subject, IsLate: !s.isOSNew() && !s.State.TrialInterrupted, Online: s.onlineKeys()}
	if subject.Kind == KindConfiguration { // most nodes may have applied it at once, without a restart
		t.IsLate = !s.ConfigurationPending
	}
	return t
}

func (s *Input) onlineKeys() (keys []uint32) {
	for _, m := range s.Machines {
		if m.Alive && len(keys) < maxTrialNodes {
			keys = append(keys, nodeKey(m.ID))
		}
	}
	return keys
}

// HasChange reports whether a machine runs the image or the configuration that is on trial.
func (s *Input) HasChange(t Trial, m *Machine) bool {
	if t.Kind == KindConfiguration {
		return m.Configuration.ID == t.ID
	}
	return s.runsTarget(m)
}

// awaitsChange reports whether an online machine has yet to make the change that is on trial, or is making it. One
// whose download fails may never make it, and gets a late trial if it does.
func (s *Input) awaitsChange(m *Machine) bool {
	if t := s.State.Trial; t.Kind == KindConfiguration {
		return s.hasYetToTry(m) || s.State.Leases[m.ID].Subject == t.Subject
	}
	step, _ := s.step(m)
	cannotDownload := step == Staging && !m.Problem.IsZero()
	return s.isUpgrading(m) && !cannotDownload
}

// beginTrial records the baseline before the first lease for a change. It reports whether the change is on trial, which it
// is not if Kubernetes is down.
func (p *planner) beginTrial(r restart) bool {
	subject := r.trialSubject()
	if subject.IsZero() {
		return false
	}
	if p.State.Trial.Subject != subject && len(p.Workloads.Working) > 0 {
		trial := p.newTrial(subject)
		trial.Baseline = p.Workloads.Working
		p.decide(SetTrial{trial})
		p.Workloads = Assessment{LastPods: p.Workloads.LastPods} // the rest was about the previous trial
	}
	return p.State.Trial.Subject == subject
}

// workloadWait returns what the workloads hold the restart up for. A new configuration ends the stalled wait of an image,
// because it may be the repair. [Start] does the same for a new image.
func (r restart) workloadWait() condition.Condition {
	subject, trial := r.trialSubject(), r.State.Trial
	isNewChange := subject.Kind == KindConfiguration && trial.Kind == KindUpgrade && r.ConfigurationPending
	isServing := slices.ContainsFunc(r.masters(), func(m *Machine) bool { return m.Alive && m.Serving })
	lacksBaseline := len(r.Workloads.Working) == 0 && isServing
	endsWait := isNewChange && trial.IsStalled && !lacksBaseline
	if subject.IsZero() || endsWait {
		return condition.Condition{}
	}
	return r.Workloads.Wait
}

// holdsLeases reports whether a wait keeps the nodes that have made the change from releasing their leases.
func (s *Input) holdsLeases() bool { return !s.Workloads.Wait.IsZero() && !s.State.Trial.IsStalled }

// isTargetUnverified reports whether nothing but the workloads keeps the trial of the target's image from ending.
func (s *Input) isTargetUnverified() bool {
	t := s.State.Trial
	return t.Kind == KindUpgrade && (t.IsStalled || !slices.ContainsFunc(s.Machines, s.awaitsChange))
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
		hasLease := r.isLeased(o) && !r.IsHeld(o.ID)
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
	isWaiting := !w.Wait.IsZero()
	isStalled := isWaiting && (w.IsStalled || trial.IsStalled)
	switch {
	case trial.IsZero():
	case isWithdrawn:
		p.decide(SetTrial{})
	case !w.Failure.IsZero() && p.machine(w.Suspect.Node) != nil:
		p.decide(FailTrial{Suspect: w.Suspect, Reason: bounded(w.Failure, MaxReasonLength)})
	case !isWaiting && !slices.ContainsFunc(p.Machines, p.awaitsChange):
		p.decide(SetTrial{})
	case slices.ContainsFunc(w.Skipped, trial.Baseline.has):
		p.decide(SkipMembers{w.Skipped})
	case isStalled != trial.IsStalled:
		p.decide(StallTrial{isStalled})
	}
}

// Decisions about the trial of an image or a configuration. The planner issues them, see [Next].
type (
	// SetTrial begins a trial, or ends it if the trial is zero.
	SetTrial struct{ Trial Trial }
	// StallTrial sets [Trial.IsStalled].
	StallTrial struct{ IsStalled bool }
	// SkipMembers removes members from [Trial.Baseline].
	SkipMembers struct{ Keys []uint32 }
	// ConfirmLease lets the holder of a provisional lease restart.
	ConfirmLease struct{ ID string }
	// FailTrial halts the change because a member of the baseline has failed, and begins the rollback.
	FailTrial struct {
		Suspect Suspect
		Reason  condition.Condition
	}
)

func (d SetTrial) apply(s *State) {
	if s.Trial.Kind == KindUpgrade {
		s.TrialInterrupted = d.Trial.Kind == KindConfiguration && !s.Trial.IsLate
	}
	s.Trial = d.Trial
}

func (d StallTrial) apply(s *State) { s.Trial.IsStalled = d.IsStalled }

func (d SkipMembers) apply(s *State) {
	for _, key := range d.Keys {
		delete(s.Trial.Baseline, key)
	}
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
		s.Regression = Regression{Failure{trial.Subject, d.Suspect.Node}, d.Reason, trial.IsLate}
		return
	}
	s.HaltReason = condition.List{d.Reason, condition.HaltedByWorkload.New()}
	s.HaltedBy = d.Suspect.Node
	s.Suspect = d.Suspect
	s.Undo = true
	if trial.IsLate {
		s.UndoOnly = d.Suspect.Node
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
func (d StallTrial) Describe(func(string) string) string {
	if d.IsStalled {
		return "the change waits for a workload, and holds no lease meanwhile"
	}
	return "the change no longer waits for a workload"
}

// Describe implements [Decision].
func (d SkipMembers) Describe(func(string) string) string {
	return "the change continues without a workload that does not work, because the gates are skipped"
}

// Describe implements [Decision].
func (d ConfirmLease) Describe(name func(string) string) string {
	return name(d.ID) + " is drained, and no workload holds up its reboot"
}

// Describe implements [Decision].
func (d FailTrial) Describe(name func(string) string) string {
	return "rolling back the change: " + d.Reason.Report(name).Text()
}
