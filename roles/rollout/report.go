package rollout

import (
	"slices"

	"github.com/muster-edge/muster/api/condition"
)

// Phase is the overall state of a rollout. The values appear in `muster rollout status -o json`.
type Phase string

// Phases, in order. A rollout can pause or halt in any of them.
const (
	PhaseStaging Phase = "staging"
	PhaseCanary  Phase = "canary"
	PhaseMasters Phase = "masters"
	PhaseWorkers Phase = "workers"
	// PhaseVerifying means that the nodes have upgraded, but a workload that worked before does not work.
	PhaseVerifying Phase = "verifying"
	// PhaseApplication includes the rollback of an application.
	PhaseApplication Phase = "application"
	PhaseDone        Phase = "done"
	PhasePaused      Phase = "paused"
	PhaseHalted      Phase = "halted"
)

// Label returns the phase for text output. While nodes upgrade, their steps say more than its name.
func (p Phase) Label() string {
	if slices.Contains([]Phase{PhaseStaging, PhaseCanary, PhaseMasters, PhaseWorkers}, p) {
		return "in progress"
	}
	return string(p)
}

// Step is a machine's current upgrade step. Its agent derives it from the local replica with [MachineProgress].
type Step string

// Steps of a machine.
const (
	Staging    Step = "staging"     // download the image, without changing the slots
	Waiting    Step = "waiting"     // wait for a lease
	Draining   Step = "draining"    // drain, commit BeginRestart, arm the image and reboot
	Restarting Step = "restarting"  // boot and become healthy
	Soaking    Step = "soaking"     // stay healthy for Strategy.Soak
	CatchingUp Step = "catching-up" // stage the image and restart into it at once, before K3s starts
	Done       Step = "done"
	Skipped    Step = "skipped"     // excluded; the conditions explain why
	Offline    Step = "unreachable" // upgrades once it is online again
)

// Label returns the step for text output.
func (s Step) Label() string {
	switch s {
	case Staging:
		return "downloading"
	case Soaking:
		return "verifying"
	}
	return string(s)
}

func (s Step) isInProgress() bool {
	return slices.Contains([]Step{Waiting, Draining, Restarting, Soaking}, s)
}

// Report is the user-facing status of a rollout.
type Report struct {
	Phase Phase
	// Conditions explain why the rollout is paused, halted, blocked or rolling back.
	Conditions condition.List
	Machines   []Progress // in the order of Input.Machines
}

// Progress is one machine's upgrade status.
type Progress struct {
	ID   string
	Step Step
	// Held means that the node is [Skipped] until its hold ends.
	Held bool
	// Image is the image that the step applies to.
	Image Image
	// Conditions explain what the node waits for, or why it is skipped. They may repeat what the node itself reported.
	Conditions condition.List
}

// Status returns the rollout's progress.
func Status(s Input) Report {
	report := Report{Phase: PhaseDone}
	var mastersPending, anyPending bool
	for _, m := range s.Machines {
		progress := s.progress(m)
		report.Machines = append(report.Machines, s.withApplication(m, progress))
		fetching := progress.Step == Staging && m.Problem.IsZero() // a failing download may never finish
		if !s.IsHeld(m.ID) && (fetching || progress.Step.isInProgress()) {
			anyPending = true
			mastersPending = mastersPending || m.Master
		}
	}
	pause, paused := s.pause()
	rollingBack := s.State.Undo && anyPending
	application := s.State.Application
	switch {
	case s.State.IsHalted() && !rollingBack && s.State.HaltReason.Has(condition.ApplicationRejected):
		report.Phase, report.Conditions = PhaseHalted, slices.Concat(s.State.HaltReason, application.Outcome())
		if application.Mode == ModeRollback {
			report.Phase = PhaseApplication
		}
	case s.State.IsHalted() && !rollingBack:
		report.Phase, report.Conditions = PhaseHalted, s.State.HaltReason
	case paused:
		report.Phase, report.Conditions = PhasePaused, pause.conditions()
	case s.State.Target.Digest == "":
	case !s.State.Staged && !s.State.Undo:
		report.Phase, report.Conditions = PhaseStaging, s.stagingBlocker()
	case !anyPending && s.isTargetUnverified():
		report.Phase = PhaseVerifying
	case !anyPending:
		report.Phase, report.Conditions = s.applicationPhase()
		if withheld := report.withheld(); report.Phase == PhaseDone && !s.State.Undo && withheld != nil {
			report.Phase, report.Conditions = PhaseHalted, withheld
		}
	case !s.State.Undo && slices.ContainsFunc(s.Machines, s.needsCanary):
		report.Phase = PhaseCanary
	case mastersPending:
		report.Phase = PhaseMasters
	default:
		report.Phase = PhaseWorkers
	}
	switch {
	case report.Conditions != nil:
	case s.isTargetUnverified():
		report.Conditions = s.Workloads.Wait.List()
	case !s.State.Undo:
	case rollingBack:
		report.Conditions = append(condition.TypeRolloutProgressing.Pending(
			"All upgraded nodes are rolling back to their previous image.").List(), s.State.HaltReason...)
	default:
		report.Conditions = condition.RolloutUndone.New().List()
	}
	return report
}

// withheld explains why Muster itself keeps the target from a machine, and returns nil if it does not.
func (r Report) withheld() condition.List {
	for _, m := range r.Machines {
		if m.Conditions.Has(condition.TargetQuarantined) || m.Conditions.Has(condition.TargetDowngradesK3s) {
			return m.Conditions
		}
	}
	return nil
}

// needsCanary reports whether a machine is upgrading to an image that no machine has run successfully yet.
func (s *Input) needsCanary(m *Machine) bool {
	image, supported := s.State.Target.ForPlatform(m.Platform)
	return supported && s.isUpgrading(m) && !s.isProven(image.Digest, anyModel)
}

// stagingBlocker explains which master blocks the rollout because it cannot stage the image.
func (s *Input) stagingBlocker() condition.List {
	for _, m := range s.masters() {
		if step, image := s.step(m); step == Staging && !m.Problem.IsZero() {
			return append(condition.TypeUpdateUnavailable.Warning("No node reboots until master {@node} has staged {image}.",
				"node", m.ID, "image", image.Version).List(), m.cause(m.Problem)...)
		}
		if s.lacksApplication(m) && !m.ApplicationProblem.IsZero() {
			return s.notStaged(m)
		}
	}
	return nil
}

// MachineProgress returns one machine's status. Its agent calls it on every change.
func MachineProgress(s Input, id string) Progress {
	if m := s.machine(id); m != nil {
		return s.progress(m)
	}
	return Progress{ID: id, Step: Skipped, Conditions: condition.TypeUpgradeSkipped.Pending(
		"The node is not a member of this site.").List()}
}

func (s *Input) progress(m *Machine) Progress {
	step, image := s.step(m)
	conditions := s.explain(m, step, image)
	held := step == Skipped && conditions.Has(condition.NodeHeld)
	return Progress{ID: m.ID, Step: step, Held: held, Image: image, Conditions: conditions}
}

// step returns a machine's current step and its image. It does not depend on the step timers, which are derived from
// it.
func (s *Input) step(m *Machine) (Step, Image) {
	lease := s.State.Leases[m.ID]
	leased := lease.Kind == KindUpgrade
	image, skipReason := s.desiredImage(m)
	switch {
	case leased && !lease.Started:
		return Draining, lease.Image()
	case leased && s.hasCompletedRestart(m, lease):
		return Soaking, lease.Image()
	case leased:
		return Restarting, lease.Image()
	case !m.Alive:
		return Offline, image
	case skipReason != nil:
		return Skipped, image
	case image.Digest == m.Running.Digest:
		return Done, image
	case s.violatesSkew(m):
		return CatchingUp, image
	case m.needsDownload(image):
		return Staging, image
	}
	return Waiting, image
}

// hasCompletedRestart reports whether the holder has completed the lease's restart and is healthy.
func (s *Input) hasCompletedRestart(m *Machine, lease Lease) bool {
	return lease.Started && m.isHealthy() && m.CompletedFence == lease.Fence
}

// explain returns the conditions of a node's step.
func (s *Input) explain(m *Machine, step Step, image Image) condition.List {
	switch step {
	case Waiting:
		if reason := s.upgradeOf(m, image).waitReason(); reason != nil {
			return reason
		}
		return condition.TypeRolloutProgressing.Pending("Waiting for the node's turn to reboot.").List()
	case Restarting:
		switch {
		case !m.Alive:
			return condition.TypeRolloutProgressing.Pending("The node has not returned from its reboot yet.").List()
		case m.HealthyFor > 0 && m.Running.Digest == image.Digest:
			return condition.TypeRolloutProgressing.Pending("The node has just returned from its reboot.").List()
		case m.HealthyFor > 0 && !m.RollbackReason.IsZero() && m.needsDownload(image): // before the reboot it is staged
			return condition.TypeRolloutProgressing.Pending(
				"The node has rolled back, and is checking the health of its previous image.").List()
		case m.HealthyFor > 0:
			return condition.TypeRolloutProgressing.Pending("The node is about to reboot.").List()
		}
		return condition.List{condition.UpgradeNotHealthy.New(), m.unhealthyCause()}
	case Draining:
		return append(m.Problem.List(), s.Workloads.Wait.List()...)
	case Soaking:
		return condition.First(s.Workloads.Wait, condition.TypeRolloutProgressing.Pending(
			"The node must stay healthy for {duration}.", "duration", s.Strategy.Soak)).List()
	case CatchingUp:
		return condition.TypeRolloutProgressing.Pending("The node's K3s 1.{minor} is incompatible with the masters, "+
			"so it will upgrade to their image before it starts K3s.", "minor", m.Running.K3s.Minor).List()
	case Skipped:
		_, skipReason := s.desiredImage(m)
		return skipReason
	case Offline:
		return condition.TypeRolloutProgressing.Pending(
			"The node is unreachable. It will be upgraded when it is back online.").List()
	case Done:
		if m.HealthyFor == 0 {
			return condition.List{condition.UpgradeNotHealthy.New(), m.unhealthyCause()}
		}
		if s.State.Undo {
			return condition.RolloutUndone.New().List()
		}
		return nil
	}
	return m.Problem.List()
}

// displayTimeLayout is the format of times in conditions.
const displayTimeLayout = "Mon 2 Jan 15:04 MST"

// conditions returns the reason for the hold, and its end if it has one.
func (h HoldInfo) conditions() condition.List {
	if h.Until.IsZero() {
		return h.Reason
	}
	return append(slices.Clip(h.Reason), condition.TypeUpgradeSkipped.Pending("The hold ends on {time}.",
		"time", h.Until.Format(displayTimeLayout)))
}
