package rollout

import (
	"fmt"
	"slices"
	"time"
)

// Decision is a change to the state of a site.
type Decision interface {
	// Say tells it in a sentence, with the names that people give the machines.
	Say(name func(id string) string) string
	apply(s *State)
}

// Apply returns the state after decisions, one after another. The given state does not change.
func Apply(s State, decisions ...Decision) State {
	s = s.clone()
	for _, d := range decisions {
		d.apply(&s)
	}
	return s
}

// Resource is the origin of the targets that the site's own Kubernetes gives it, by the resource Site.
const Resource = "the resource Site"

// Decisions of a person, or of a program in a person's place.
type (
	// Start gives the site another target, also while one is under way. One without an image ends the rollout, and all
	// machines stay as they are. Each Origin counts once for each Revision of its own. So a tag that still names the
	// same image does not bring back what somebody has undone (history S41).
	Start struct {
		Target           Target
		Origin, Revision string
		At               time.Time // on the wall, for people
	}
	// Hear notes what an origin says last, when that asks for no other target.
	Hear struct{ Origin, Revision string }
	// Hold keeps a machine as it is, or the site if ID is "". An upgrade or a rollback by hand holds its machine. One
	// that is held and does not come back from its restart is no longer waited for.
	Hold struct {
		ID string
		Held
	}
	// Resume ends a hold. That of the site, ID "", also goes on after a halt, and forward again after an undo.
	Resume struct{ ID string }
	// Undo takes back the machines that moved. The coordinator decides it too, where the target says so.
	Undo struct{}
	// Unquarantine lets an image be tried again, on all hardware.
	Unquarantine struct{ Digest string }
)

// Decisions of the coordinator, see Next.
type (
	// Ready says that the image lies on every machine that can have it: the first one may restart.
	Ready struct{}
	// Grant gives a machine its turn.
	Grant struct {
		ID    string
		Image Image
		Kind  Kind
	}
	// End ends a lease.
	End struct{ ID string }
	// Quarantine says that an image does not do on a model of hardware.
	Quarantine struct{ Misfit }
	// Fail records that a node rolled back from an image or a configuration.
	Fail struct{ Failure }
	// Retry deletes a failure: the image or the configuration has worked since.
	Retry struct{ Failure }
	// Forget deletes the hold, failures, quarantine entries and halt that a removed node caused. A rollback that has
	// begun continues.
	Forget struct{ ID string }
	// Halt stops the rollout until a person has looked. Who is away comes back, and nobody else begins.
	// By is the ID of the node that caused it.
	Halt struct{ Reason, By string }
)

// Begin is the holder's own last word before it restarts. It restarts only after it has seen this
// committed (history S21).
type Begin struct {
	ID    string
	Fence uint64
}

func (d Start) apply(s *State) {
	if last, known := s.Heard[d.Origin]; known && last == d.Revision {
		return
	}
	set(&s.Heard, d.Origin, d.Revision)
	if f := s.Follow; d.Origin != f.Tag && f.Reason == "" && f.Image.Digest != "" {
		set(&s.Heard, f.Tag, f.Image.Digest) // a person knows better than a tag what the site is to run
	}
	s.Target, s.Staged, s.Halted, s.HaltedBy, s.Undo = d.Target, false, "", "", false
	// Only a new target makes room in these lists: a worker's report must not push out that of another node.
	s.Quarantine = s.Quarantine[max(0, len(s.Quarantine)-maxQuarantine/3):]
	s.Failures = slices.DeleteFunc(s.Failures, func(f Failure) bool { return f.Kind == ForRestart })
	s.Past = append(s.Past, Past{Image: d.Target.Image, Origin: d.Origin, At: d.At})
	s.Past = s.Past[max(0, len(s.Past)-maxPast):]
}

func (d Hear) apply(s *State) { set(&s.Heard, d.Origin, d.Revision) }
func (d Hold) apply(s *State) { set(&s.Holds, d.ID, d.Held) }

func (d Resume) apply(s *State) {
	delete(s.Holds, d.ID)
	if d.ID == "" {
		s.Halted, s.HaltedBy, s.Undo = "", "", false
	}
}

func (d Unquarantine) apply(s *State) {
	s.Quarantine = slices.DeleteFunc(s.Quarantine, func(m Misfit) bool { return m.Digest == d.Digest })
}

func (Undo) apply(s *State)  { s.Undo = true }
func (Ready) apply(s *State) { s.Staged = true }

func (d Grant) apply(s *State) {
	s.Fence++
	set(&s.Leases, d.ID, Lease{Fence: s.Fence, Kind: d.Kind, Image: d.Image})
}

func (d End) apply(s *State) { delete(s.Leases, d.ID) }

func (d Quarantine) apply(s *State) {
	known := slices.ContainsFunc(s.Quarantine, func(m Misfit) bool { return m.Digest == d.Digest && m.Model == d.Model })
	if !known && len(s.Quarantine) < maxQuarantine {
		d.Reason = Truncate(d.Reason, maxQuarantineReason)
		s.Quarantine = append(s.Quarantine, d.Misfit)
	}
}

func (d Fail) apply(s *State) {
	s.Failures = slices.DeleteFunc(s.Failures, func(f Failure) bool {
		// A site has one current configuration, and a node one image that it tried last.
		replaced := f.Kind == ForConfiguration || f.On == d.On || f.Digest == d.Digest
		return f.Kind == d.Kind && replaced
	})
	if d.Kind == ForConfiguration || len(s.Failures) < maxFailures {
		s.Failures = append(s.Failures, d.Failure)
	}
}

func (d Retry) apply(s *State) {
	s.Failures = slices.DeleteFunc(s.Failures, func(f Failure) bool { return f == d.Failure })
}

func (d Forget) apply(s *State) {
	delete(s.Holds, d.ID)
	s.Failures = slices.DeleteFunc(s.Failures, func(f Failure) bool { return f.On == d.ID })
	s.Quarantine = slices.DeleteFunc(s.Quarantine, func(m Misfit) bool { return m.On == d.ID })
	if s.HaltedBy == d.ID {
		s.HaltedBy = ""
		if !s.Undo {
			s.Halted = ""
		}
	}
}

func (d Halt) apply(s *State) {
	if s.Halted == "" {
		s.Halted, s.HaltedBy = d.Reason, d.By
	} else if s.HaltedBy != d.By {
		s.HaltedBy = "" // removing the first node must not hide the second cause
	}
}

func (d Begin) apply(s *State) {
	if lease, has := s.Leases[d.ID]; has && lease.Fence == d.Fence {
		lease.Begun = true
		s.Leases[d.ID] = lease
	}
}

func (d Start) Say(func(string) string) string {
	if d.Target.Digest == "" {
		return "the rollout ends, and the machines stay as they are"
	}
	return fmt.Sprintf("the site is to run %s (%s)", d.Target.Version, d.Origin)
}

func (d Hear) Say(func(string) string) string { return "the site has heard " + d.Origin }

func (d Hold) Say(name func(string) string) string {
	if d.ID == "" {
		return "the rollout pauses: " + d.Reason
	}
	return name(d.ID) + " stays as it is: " + d.Reason
}

func (d Resume) Say(name func(string) string) string {
	if d.ID == "" {
		return "the rollout goes on"
	}
	return name(d.ID) + " is held no more"
}

func (Undo) Say(func(string) string) string { return "who has moved goes back" }
func (Ready) Say(func(string) string) string {
	return "the image lies on every machine, and restarts may begin"
}
func (d Halt) Say(func(string) string) string { return "the rollout halts: " + d.Reason }

func (d Forget) Say(name func(string) string) string {
	return "the holds and failures of " + name(d.ID) + " are deleted because it is no longer a member"
}

func (d Unquarantine) Say(func(string) string) string {
	return d.Digest + " may be tried again"
}

func (d Grant) Say(name func(string) string) string {
	switch d.Kind {
	case ForK3s:
		return fmt.Sprintf("K3s on %s may restart", name(d.ID))
	case ForRestart:
		return name(d.ID) + " may restart"
	case ForConfiguration:
		return fmt.Sprintf("%s may take configuration %s", name(d.ID), d.Image.Digest)
	}
	return fmt.Sprintf("%s may restart into %s", name(d.ID), d.Image.Version)
}

func (d End) Say(name func(string) string) string { return name(d.ID) + "'s turn is over" }

func (d Quarantine) Say(func(string) string) string {
	on := d.Model
	if on == "" {
		on = "machines without a model"
	}
	return fmt.Sprintf("quarantine on %s: %s", on, d.Reason)
}

func (d Fail) Say(name func(string) string) string {
	return fmt.Sprintf("%s did not stay with %s %s", name(d.On), d.subject(), d.Digest)
}

func (d Retry) Say(func(string) string) string {
	return fmt.Sprintf("%s %s may be tried again", d.subject(), d.Digest)
}

func (f Failure) subject() string {
	if f.Kind == ForConfiguration {
		return "configuration"
	}
	return "image"
}

func (d Begin) Say(name func(string) string) string { return name(d.ID) + " restarts" }
