package rollout

import "time"

// StepTimers measures how long each machine has been in its step. The timers are local to the coordinator. A new
// coordinator restarts them, which delays timeouts but breaks no guarantee.
type StepTimers map[string]stepTimer

type stepTimer struct {
	activity
	elapsed time.Duration
	// missedLease means that the machine did not use its lease. It goes last for as long as it needs one.
	missedLease bool
	// request is the node's pending request, and requestAge how long it has been pending.
	request    Subject
	requestAge time.Duration
	// application is the digest of the application that the node is staging, and applicationAge for how long.
	application    string
	applicationAge time.Duration
}

// activity identifies what a timer measures. A change resets the timer.
type activity struct {
	step  Step
	image string // its digest
	fence uint64 // of the lease
}

func (s *Input) activity(m *Machine) activity {
	lease := s.State.Leases[m.ID]
	switch {
	case lease.isRequested() && lease.Started:
		return activity{step: Restarting, fence: lease.Fence}
	case lease.isRequested():
		return activity{step: Draining, fence: lease.Fence}
	}
	step, image := s.step(m)
	return activity{step: step, image: image.Digest, fence: lease.Fence}
}

// Advance adds the time since the last call. While a rollout is paused or halted, its timers stay at zero, so every
// machine gets its full timeout after a resume.
func (t StepTimers) Advance(s Input, elapsed time.Duration) {
	stopped := s.State.IsPaused(s.Now) || (s.State.IsHalted() && !s.State.Undo)
	for _, m := range s.Machines {
		before, now := t[m.ID], stepTimer{activity: s.activity(m), request: m.Request.Subject}
		lease := s.State.Leases[m.ID]
		isRunning := (!stopped || lease.isRequested()) && !lease.awaitsConfirmation(m)
		if before.activity == now.activity && isRunning {
			now.elapsed = before.elapsed + elapsed
		}
		if before.request == now.request {
			now.requestAge = before.requestAge + elapsed
		}
		if s.lacksApplication(m) && !stopped {
			now.application = s.State.Target.Application.Digest
			if before.application == now.application {
				now.applicationAge = before.applicationAge + elapsed
			}
		}
		unused := now.step == Draining && now.elapsed >= s.beginTimeout()
		needsUpgrade := now.image != "" && (now.step == Waiting || now.step == Draining)
		needsLease := needsUpgrade || !m.Request.IsZero()
		now.missedLease = needsLease && (before.missedLease || unused)
		t[m.ID] = now
	}
}

// requestAge returns how long a node's current request has been pending.
func (s *Input) requestAge(m *Machine) time.Duration {
	if seen := s.Timers[m.ID]; seen.request == m.Request.Subject {
		return seen.requestAge
	}
	return 0
}

// applicationStagingAge returns how long a node has been staging the target's application.
func (s *Input) applicationStagingAge(m *Machine) time.Duration {
	if seen := s.Timers[m.ID]; seen.application == s.State.Target.Application.Digest {
		return seen.applicationAge
	}
	return 0
}

// timeInStep returns how long a machine has been in its current step.
func (s *Input) timeInStep(m *Machine) time.Duration {
	if seen := s.Timers[m.ID]; seen.activity == s.activity(m) {
		return seen.elapsed
	}
	return 0
}
