package rollout

import (
	"fmt"
	"slices"
)

// Phase is how far a rollout has come. The values are those of `muster rollout status -o json`.
type Phase string

// Phases, in their order; a rollout that pauses or has halted can be in any of them.
const (
	PhaseStaging Phase = "staging"
	PhaseCanary  Phase = "canary"
	PhaseMasters Phase = "masters"
	PhaseWorkers Phase = "workers"
	PhaseDone    Phase = "done"
	PhasePaused  Phase = "paused"
	PhaseHalted  Phase = "halted"
)

// Step is what a machine has to do now. Nobody tells it: its agent asks [MachineProgress], over its own copy of the decisions.
type Step string

// Steps of a machine.
const (
	Staging    Step = "staging"     // write the image beside those in its slots
	Waiting    Step = "waiting"     // for its turn
	Draining   Step = "draining"    // let its pods leave, then commit Begin, arm the image and restart
	Restarting Step = "restarting"  // come back, and be well
	Soaking    Step = "soaking"     // stay well for as long as the target asks
	CatchingUp Step = "catching-up" // stage the image and restart into it at once, before K3s starts
	Done       Step = "done"
	Skipped    Step = "stays" // it does not take part, and the reason says why
	Offline    Step = "off"   // it catches up when it is back
)

// Report is what people see of a rollout.
type Report struct {
	Phase Phase
	// Reason says why it pauses or has halted, and what to do.
	Reason   string
	Machines []Progress // in the order of Site.Machines
}

// Progress is where a machine is on its way.
type Progress struct {
	ID   string
	Step Step
	// Image is the one that the step is about.
	Image Image
	// Reason says what the machine waits for, or why it stays.
	Reason string
}

// Status tells where a site is on its way to the target.
func Status(s Site) Report {
	report := Report{Phase: PhaseDone}
	moving := []Step{Waiting, Draining, Restarting, Soaking}
	var masters, workers bool
	for _, m := range s.Machines {
		progress := s.progress(m)
		report.Machines = append(report.Machines, progress)
		_, held := s.activeHold(m.ID)
		fetching := progress.Step == Staging && m.Problem == "" // else nobody can say when it ends
		if !held && (fetching || slices.Contains(moving, progress.Step)) {
			masters, workers = masters || m.Master, workers || !m.Master
		}
	}
	pause, paused := s.activeHold("")
	switch {
	case s.State.HaltReason != "" && !(s.State.Undo && (masters || workers)):
		report.Phase, report.Reason = PhaseHalted, s.State.HaltReason
	case paused:
		report.Phase, report.Reason = PhasePaused, pause.String()
	case s.State.Target.Digest == "":
	case !s.State.Staged && !s.State.Undo:
		report.Phase, report.Reason = PhaseStaging, s.stagingBlocker()
	case !masters && !workers:
	case !s.State.Undo && slices.ContainsFunc(s.Machines, s.needsCanary):
		report.Phase = PhaseCanary
	case masters:
		report.Phase = PhaseMasters
	default:
		report.Phase = PhaseWorkers
	}
	if s.State.Undo && report.Reason == "" {
		report.Reason = "every machine that moved goes back to what it ran before; `muster rollout resume` goes on with " +
			s.State.Target.Version
	}
	return report
}

// needsCanary tells whether a machine moves to an image that no machine has tried.
func (s *Site) needsCanary(m *Machine) bool {
	image, supported := s.State.Target.ForPlatform(m.Platform)
	return supported && s.isUpgrading(m) && !s.isProven(image.Digest, "")
}

// stagingBlocker says which master keeps the others from beginning, since it cannot get the image.
func (s *Site) stagingBlocker() string {
	for _, m := range s.masters() {
		if step, image := s.step(m); step == Staging && m.Problem != "" {
			return fmt.Sprintf("nobody restarts before %s, a master, has %s: %s", m.Name, image.Version, m.Problem)
		}
	}
	return ""
}

// MachineProgress tells what one machine has to do now. Its agent asks this whenever something changes.
func MachineProgress(s Site, id string) Progress {
	if m := s.machine(id); m != nil {
		return s.progress(m)
	}
	return Progress{ID: id, Step: Skipped, Reason: "it is no member of this site"}
}

func (s *Site) progress(m *Machine) Progress {
	step, image := s.step(m)
	return Progress{ID: m.ID, Step: step, Image: image, Reason: s.reason(m, step, image)}
}

// step returns what a machine does now, and with which image. It depends on no time, so that time
// can be measured by it.
func (s *Site) step(m *Machine) (Step, Image) {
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
	case skipReason != "":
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

// hasCompletedRestart tells whether the holder of a lease is back from the restart that it was for, and well.
func (s *Site) hasCompletedRestart(m *Machine, lease Lease) bool {
	return lease.Started && m.Alive && m.HealthyFor > 0 && m.CompletedFence == lease.Fence
}

func (s *Site) reason(m *Machine, step Step, image Image) string {
	switch step {
	case Waiting:
		if reason := s.leaseBlocker(m, image); reason != "" {
			return reason
		}
		if at, open := s.State.Target.Window.nextOpening(s.Now); !open && !s.State.Undo {
			return "the window opens on " + at.Format(displayTimeLayout)
		}
		return "its turn is next"
	case Restarting:
		switch {
		case !m.Alive:
			return "it is not back yet"
		case m.HealthyFor > 0 && m.Running.Digest == image.Digest:
			return "it has just come back"
		case m.HealthyFor > 0:
			return "it is about to"
		}
		return "it is not well yet: " + m.describeUnhealthy()
	case Soaking:
		return fmt.Sprintf("it has to stay well for %s", s.State.Target.Soak)
	case CatchingUp:
		return fmt.Sprintf("its K3s 1.%d does not fit the masters', so it takes their image before it starts K3s",
			m.Running.K3sMinor)
	case Skipped:
		_, skipReason := s.desiredImage(m)
		return skipReason
	case Offline:
		return "it is off or cut off, and catches up when it is back"
	case Done:
		if m.HealthyFor == 0 {
			return "it is not well: " + m.describeUnhealthy()
		}
		if s.State.Undo {
			return "the rollout was undone"
		}
		return ""
	}
	return m.Problem
}

// displayTimeLayout is how people read a time.
const displayTimeLayout = "Mon 2 Jan 15:04 MST"

// String says why something is held, and until when.
func (h HoldInfo) String() string {
	if h.Until.IsZero() {
		return h.Reason
	}
	return fmt.Sprintf("%s, until %s", h.Reason, h.Until.Format(displayTimeLayout))
}
