package rollout

import (
	"maps"
	"slices"

	"github.com/muster-edge/muster/api/condition"
)

// needsTrial reports whether the wanted pair has yet to be put on trial.
func (s *Input) needsTrial() bool {
	wanted := s.State.WantedApplication()
	if wanted.IsZero() || s.WithoutKubernetes {
		return false
	}
	return s.State.DesiredApplication().Pair() != wanted.Pair()
}

// isTrialHalted reports whether a halt applies to the wanted pair. That of an OS image does not hold up new values.
func (s *Input) isTrialHalted() bool {
	hasFailed := !s.State.Application.Failed.IsZero() && s.State.wantsFailedPair()
	return s.State.IsHalted() && (s.State.bringsApplication() || hasFailed)
}

// lacksApplication reports whether an online machine has yet to stage the target's application.
func (s *Input) lacksApplication(m *Machine) bool {
	wanted := s.State.Target.Application
	if wanted.IsZero() || s.State.Undo {
		return false
	}
	return m.Alive && wanted.Supports(m.Platform) && !slices.Contains(m.Applications, wanted.Digest)
}

// awaitsApplication reports whether the rollout waits for a machine to stage the application. As for the OS image, it
// waits for masters indefinitely: any of them may become the coordinator, which needs the charts.
func (s *Input) awaitsApplication(m *Machine) bool {
	// The timers restart with a new coordinator, but a worker that is known to fail is waited for only once.
	isKnownToFail := s.State.Staged && !m.ApplicationProblem.IsZero()
	isExempt := s.IsHeld(m.ID) || isKnownToFail || s.applicationStagingAge(m) >= stagingTimeout
	return s.lacksApplication(m) && (m.Master || !isExempt)
}

// planTrial begins the trial of the wanted pair. It comes last, because it may need the new OS.
func (p *planner) planTrial() {
	isStaged := p.State.Staged || !p.State.bringsApplication()
	isRunning := isStaged && !p.State.IsPaused(p.Now) && !p.isTrialHalted()
	if isDue := p.IsPaired() && p.needsTrial(); isDue && isRunning && p.trialBlocker() == nil {
		p.decide(BeginTrial{p.State.WantedApplication()})
	}
}

// trialBlocker explains why the application's trial cannot begin in a running rollout, and returns nil if it can.
func (s *Input) trialBlocker() condition.List {
	target := &s.State.Target
	switch {
	case s.State.isHeldByPublisher():
		return s.State.Followed.HoldReason.List()
	case !s.BlockedReason.IsZero():
		return s.BlockedReason.List()
	case s.State.bringsApplication() && s.isTargetUnverified():
		return condition.TypeRolloutProgressing.Pending("The application is installed once the workloads work with the new OS.").List()
	}
	for _, id := range slices.Sorted(maps.Keys(s.State.Leases)) {
		if _, held := s.activeHold(id); !held && !s.isOverdueWorker(id) {
			return condition.WaitingForReboot.New("node", id).List()
		}
	}
	var isQuarantined, isProven bool
	for _, m := range s.Machines {
		isFetchingOS := m.Problem.IsZero() && (m.Master || s.timeInStep(m) < stagingTimeout)
		switch step, _ := s.step(m); {
		case !s.State.bringsApplication(): // only the values are new
		case s.awaitsApplication(m):
			return s.notStaged(m)
		case step == Waiting && !s.isOverdueWorker(m.ID), step == Staging && isFetchingOS:
			return condition.TypeRolloutProgressing.Pending("The application is installed after {@node} has upgraded its OS.",
				"node", m.ID).List()
		case step == Skipped:
			_, skipReason := s.desiredImage(m)
			isQuarantined = isQuarantined || skipReason.Has(condition.TargetQuarantined)
		}
		isProven = isProven || target.Matches(m.Running.Digest)
	}
	if isQuarantined && !isProven {
		return condition.ApplicationLacksOS.New("version", target.Application.Version).List()
	}
	return s.trialDeferral().List()
}

// isOverdueWorker reports whether a worker does not use its leases, or has failed to return from a restart that it
// requested. It delays a trial no more than an offline node.
func (s *Input) isOverdueWorker(id string) bool {
	m := s.machine(id)
	if m == nil || m.Master {
		return false
	}
	return s.Timers[id].missedLease || (s.State.Leases[id].isRequested() && s.timeInStep(m) >= requestedRestartTimeout)
}

// isOSNew reports whether at least half of the machines with A/B slots do not run the target's OS image. Fewer are only
// catching up with an earlier rollout.
func (s *Input) isOSNew() bool {
	var upgraded, outdated int
	for _, m := range s.Machines {
		switch {
		case m.Running.Digest == "":
		case s.runsTarget(m):
			upgraded++
		default:
			outdated++
		}
	}
	return s.State.Target.HasOS() && outdated >= upgraded
}

func (s *Input) notStaged(m *Machine) condition.List {
	waiting := condition.TypeRolloutProgressing.Pending("Waiting for {@node} to download application {version}.",
		"node", m.ID, "version", s.State.Target.Application.Version)
	return append(waiting.List(), m.cause(m.ApplicationProblem)...)
}

func unsupportedPlatform(a Application, m *Machine) condition.Condition {
	return condition.ApplicationLacksPlatform.New("version", a.Version, "node", m.ID, "platform", m.Platform)
}

// withApplication adds the staging of the application to a machine's progress. Agents do not see this: for them,
// [Staging] means that the OS image is missing.
func (s *Input) withApplication(m *Machine, p Progress) Progress {
	isIdle := p.Step == Done || p.Step == Waiting || p.Step == Skipped
	switch wanted := s.State.Target.Application; {
	case !isIdle || p.Held:
	case !wanted.Supports(m.Platform) && p.Step == Done:
		p.Step = Skipped
		p.Conditions = unsupportedPlatform(wanted, m).List()
	case s.lacksApplication(m):
		p.Step = Staging
		p.Conditions = m.ApplicationProblem.List()
	}
	return p
}

// applicationPhase returns the phase of a bundle's rollout once no machine has an upgrade pending.
func (s *Input) applicationPhase() (Phase, condition.List) {
	a := s.State.Application
	switch {
	case s.State.Target.Application.IsZero():
	case s.WithoutKubernetes:
		return PhaseDone, condition.TypeApplicationDegraded.Warning(
			"The application is staged but not installed, because the site runs no Kubernetes.").List()
	case s.needsTrial() && s.trialBlocker().Has(condition.ApplicationLacksOS):
		return PhaseHalted, s.trialBlocker()
	case s.needsTrial():
		return PhaseApplication, s.trialBlocker()
	case !a.RollbackProblem.IsZero():
		return PhaseHalted, a.Outcome()
	case a.Mode == ModeTrial, a.Mode == ModeRollback:
		return PhaseApplication, append(a.Outcome(), s.ApplicationProgress.List()...)
	case s.State.Undo:
		return PhaseDone, append(condition.RolloutUndone.New().List(), s.State.applicationUndoBlocker().List()...)
	}
	return PhaseDone, nil
}

// NeedsEarlyBaseline reports whether a bundle's OS image is about to restart the application for the first time.
func (s Input) NeedsEarlyBaseline() bool {
	hasBegun := len(s.State.Leases) > 0 || slices.ContainsFunc(s.Machines, s.runsTarget)
	return s.needsTrial() && s.State.Target.HasOS() && !hasBegun
}
