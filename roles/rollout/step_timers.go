package rollout

import "time"

// StepTimers measures for how long each machine has been in its step. It is the coordinator's own: the next one begins anew,
// which delays the end of a patience and breaks no promise.
type StepTimers map[string]stepTimer

type stepTimer struct {
	activity
	elapsed time.Duration
	// idle says that the machine asked for a turn, had it and made no use of it. It goes behind the others until it asks
	// no more.
	idle bool
	// request is what the node asks for, and requestAge for how long it has.
	request    Subject
	requestAge time.Duration
}

// activity is what a machine does, as far as others have patience with it.
type activity struct {
	step  Step
	image string // its digest
	fence uint64 // of the turn that it asked for
}

func (s *Input) activity(m *Machine) activity {
	if lease := s.State.Leases[m.ID]; lease.isRequested() {
		step := Draining
		if lease.Started {
			step = Restarting
		}
		return activity{step: step, fence: lease.Fence}
	}
	step, image := s.step(m)
	return activity{step: step, image: image.Digest}
}

// Advance notes that time has passed since the last call. No patience with a rollout ends while it pauses or has halted:
// whoever resumes it gives everybody the whole time again.
func (t StepTimers) Advance(s Input, elapsed time.Duration) {
	_, paused := s.activeHold("")
	stopped := paused || (s.State.IsHalted() && !s.State.Undo)
	for _, m := range s.Machines {
		before, now := t[m.ID], stepTimer{activity: s.activity(m), request: m.Request.Subject}
		if before.activity == now.activity && (!stopped || now.fence > 0) {
			now.elapsed = before.elapsed + elapsed
		}
		if before.request == now.request {
			now.requestAge = before.requestAge + elapsed
		}
		unused := now.fence > 0 && now.step == Draining && now.elapsed >= beginTimeout
		now.idle = !m.Request.IsZero() && (before.idle || unused)
		t[m.ID] = now
	}
}

// requestAge returns for how long a node has made its present request.
func (s *Input) requestAge(m *Machine) time.Duration {
	if seen := s.Timers[m.ID]; seen.request == m.Request.Subject {
		return seen.requestAge
	}
	return 0
}

// timeInStep returns for how long a machine has been in the step in which it is now.
func (s *Input) timeInStep(m *Machine) time.Duration {
	if seen := s.Timers[m.ID]; seen.activity == s.activity(m) {
		return seen.elapsed
	}
	return 0
}
