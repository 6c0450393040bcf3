package rollout

import (
	"maps"
	"slices"

	"github.com/muster-edge/muster/api/condition"
)

// needsTrial reports whether the target's application has yet to be put on trial.
func (s *Input) needsTrial() bool {
	wanted := s.State.Target.Application
	if wanted.IsZero() || s.State.Undo || s.WithoutKubernetes {
		return false
	}
	return s.State.DesiredApplication().Digest != wanted.Digest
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
	_, held := s.activeHold(m.ID)
	isExempt := held || s.applicationStagingAge(m) >= stagingTimeout
	return s.lacksApplication(m) && (m.Master || !isExempt)
}

// planTrial begins the trial of the target's application. It comes last, because it may need the new OS.
func (p *planner) planTrial() {
	_, paused := p.activeHold("")
	isRunning := p.State.Staged && !paused && !p.State.IsHalted()
	if isRunning && p.needsTrial() && p.trialBlocker() == nil {
		p.decide(BeginTrial{p.State.Target.Application})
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
	}
	for _, id := range slices.Sorted(maps.Keys(s.State.Leases)) {
		if _, held := s.activeHold(id); !held {
			return condition.WaitingForReboot.New("node", id).List()
		}
	}
	var isQuarantined, isProven bool
	for _, m := range s.Machines {
		switch step, _ := s.step(m); {
		case s.awaitsApplication(m):
			waiting := condition.ApplicationNotStaged.New("node", m.ID, "version", target.Application.Version)
			return append(waiting.List(), m.cause(m.ApplicationProblem)...)
		case step == Waiting, step == Staging && m.Problem.IsZero():
			return condition.ApplicationAwaitsOS.New("node", m.ID).List()
		case step == Skipped:
			_, skipReason := s.desiredImage(m)
			isQuarantined = isQuarantined || skipReason.Has(condition.TargetQuarantined)
		}
		isProven = isProven || target.Matches(m.Running.Digest)
	}
	if isQuarantined && !isProven {
		return condition.ApplicationLacksOS.New("version", target.Application.Version).List()
	}
	if at, open := target.Window.nextOpening(s.Now); !open {
		return condition.WaitingForWindow.New("time", at.Format(displayTimeLayout)).List()
	}
	return nil
}

// isOSNew reports whether at least half of the machines with A/B slots do not run the target's OS image. Fewer are only
// catching up with an earlier rollout.
func (s *Input) isOSNew() bool {
	balance := 0
	for _, m := range s.Machines {
		switch {
		case m.Running.Digest == "":
		case s.State.Target.Matches(m.Running.Digest):
			balance--
		default:
			balance++
		}
	}
	return s.State.Target.HasOS() && balance >= 0
}
