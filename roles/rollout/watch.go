package rollout

import "time"

// Watch measures for how long each machine has been in its step. It is the coordinator's own: the next one begins anew,
// which delays the end of a patience and breaks no promise.
type Watch map[string]stay

type stay struct {
	doing
	lasts time.Duration
	// idle says that the machine asked for a turn, had it and made no use of it. It goes behind the others until it asks
	// no more.
	idle bool
}

// doing is what a machine does, as far as others have patience with it.
type doing struct {
	step  Step
	image string // its digest
	fence uint64 // of the turn that it asked for
}

func (s *Site) doing(m *Machine) doing {
	if lease := s.State.Leases[m.ID]; lease.Kind != ForTarget {
		step := Draining
		if lease.Begun {
			step = Restarting
		}
		return doing{step: step, fence: lease.Fence}
	}
	step, image := s.step(m)
	return doing{step: step, image: image.Digest}
}

// Pass notes that time has passed since the last call. No patience with a rollout ends while it pauses or has halted:
// whoever resumes it gives everybody the whole time again.
func (w Watch) Pass(s Site, elapsed time.Duration) {
	_, paused := s.held("")
	stopped := paused || s.State.Halted != "" && !s.State.Undo
	for _, m := range s.Machines {
		before, now := w[m.ID], stay{doing: s.doing(m)}
		if before.doing == now.doing && (!stopped || now.fence > 0) {
			now.lasts = before.lasts + elapsed
		}
		unused := now.fence > 0 && now.step == Draining && now.lasts >= beginWithin
		now.idle = m.Wish.Kind != "" && (before.idle || unused)
		w[m.ID] = now
	}
}

// lasts returns for how long a machine has been in the step in which it is now.
func (s *Site) lasts(m *Machine) time.Duration {
	if seen := s.Watch[m.ID]; seen.doing == s.doing(m) {
		return seen.lasts
	}
	return 0
}
