package rollout

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
)

// Decision is a change to the state of a site.
type Decision interface {
	// Describe returns a one-line description. name maps node IDs to display names.
	Describe(name func(id string) string) string
	apply(s *State)
}

// Apply returns a copy of s with the decisions applied in order.
func Apply(s State, decisions ...Decision) State {
	s = s.clone()
	for _, d := range decisions {
		d.apply(&s)
	}
	return s
}

// Origins of targets. A followed tag is its own origin.
const (
	// OriginSiteResource is the Site resource in Kubernetes.
	OriginSiteResource = "Site resource"
	// OriginCloudConfig is upgrade.release.
	OriginCloudConfig = "cloud-config"
	// OriginMedia is the bundle of a new site's installation media.
	OriginMedia = "installation media"
)

// Decisions of a user, or of automation acting for one.
type (
	// Start sets a new target, even during a rollout. A target without an image cancels the rollout and leaves all
	// machines as they are. Revision becomes the entry of Origin in [State.OriginRevisions].
	Start struct {
		Target           Image
		Origin, Revision string
		At               time.Time // wall-clock time, for display only
	}
	// ObserveOrigin records an origin's latest revision when that does not change the target.
	ObserveOrigin struct{ Origin, Revision string }
	// Hold pins a machine to its image, or pauses the rollout if ID is "". A manual upgrade or rollback puts the
	// machine on hold. The rollout does not wait for a machine on hold that fails to return from a restart.
	Hold struct {
		ID string
		HoldInfo
	}
	// Resume removes a hold. With ID "" it also clears a halt and cancels an automatic rollback.
	Resume struct{ ID string }
	// Unpause removes the site's hold. Unlike Resume it leaves a halt, so automation may issue it.
	Unpause struct{}
	// Undo rolls back the upgraded machines and the application. The planner issues it if Strategy.UndoOnFailure is set.
	Undo struct{}
	// Withdraw is a user's Undo. The configuration must name [Input.RemainingRelease] from the same transaction on.
	Withdraw struct{}
	// Unquarantine lets an image be tried again, on all hardware.
	Unquarantine struct{ Digest string }
)

// Decisions of the coordinator, see Next.
type (
	// MarkStaged records that the image is staged on every machine that can stage it, so restarts may begin.
	// ChangesOS is as in [State].
	MarkStaged struct{ ChangesOS bool }
	// GrantLease allows a machine to restart.
	GrantLease struct {
		ID      string
		Subject Subject
		Image   Image // of an upgrade
		// Provisional is as in [Lease].
		Provisional bool
	}
	// ReleaseLease deletes a lease.
	ReleaseLease struct{ ID string }
	// Quarantine marks an image as faulty on a hardware model.
	Quarantine struct{ QuarantineEntry }
	// RecordFailure records that a node rolled back from an image or a configuration.
	RecordFailure struct{ Failure }
	// ClearFailure deletes a failure: the image or the configuration has worked since.
	ClearFailure struct{ Failure }
	// ForgetNode deletes the hold, failures, quarantine entries and halt that a removed node caused. A rollback that has
	// begun continues.
	ForgetNode struct{ ID string }
	// Halt stops the rollout until a user resumes it. Restarts in progress complete, and no new ones begin. By is the
	// ID of the node that caused it.
	Halt struct {
		Reason condition.List
		By     string
	}
)

// BeginRestart is the lease holder's commitment to restart. The holder restarts only after it has seen this committed.
type BeginRestart struct {
	ID    string
	Fence uint64
}

func (d Start) apply(s *State) {
	setKey(&s.OriginRevisions, d.Origin, d.Revision)
	s.Urgent = s.Urgent && d.Origin == OriginCloudConfig // no preview has named any other target
	s.Withdrawn = false
	s.SkipsGates = false
	s.Attempt++
	if d.Origin != OriginMedia { // a source that the site follows again later starts afresh
		kept := []string{d.Origin, OriginCloudConfig, OriginMedia}
		maps.DeleteFunc(s.OriginRevisions, func(origin, _ string) bool { return !slices.Contains(kept, origin) })
	}
	s.ChangesOS = s.ChangesOS && s.Target.Digest == d.Target.Digest
	if isNewChange := s.Target.Digest != d.Target.Digest; isNewChange && (s.Trial.Kind == KindUpgrade || s.Trial.IsStalled) {
		s.Trial = Trial{}
	}
	s.UndoOnly = ""
	s.Target, s.Staged, s.Undo = d.Target, false, false
	s.clearHalt()
	// Only a new target evicts entries from these lists: a worker's report must not displace that of another node.
	s.Quarantine = s.Quarantine[max(0, len(s.Quarantine)-maxQuarantine/3):]
	s.Failures = slices.DeleteFunc(s.Failures, func(f Failure) bool { return f.Kind == KindReboot })
	s.History = append(s.History, newHistoryEntry(d.Target, d.Origin, d.At))
	s.History = s.History[max(0, len(s.History)-maxHistory):]
}

func (d ObserveOrigin) apply(s *State) { setKey(&s.OriginRevisions, d.Origin, d.Revision) }

func (d Hold) apply(s *State) {
	setKey(&s.Holds, d.ID, d.HoldInfo)
	s.Urgent = s.Urgent && d.ID != ""
}

func (d Resume) apply(s *State) {
	delete(s.Holds, d.ID)
	if d.ID == "" {
		s.clearHalt()
		s.Undo = s.Withdrawn
		s.UndoOnly = ""
		s.Attempt++
	}
}

func (Unpause) apply(s *State) { delete(s.Holds, "") }

func (d Unquarantine) apply(s *State) {
	s.Quarantine = slices.DeleteFunc(s.Quarantine, func(m QuarantineEntry) bool { return m.Digest == d.Digest })
}

func (Undo) apply(s *State) {
	s.Undo, s.UndoOnly = true, ""
	if s.Trial.Kind == KindUpgrade {
		s.Trial = Trial{}
	}
	s.Application.undo(s.Target.Digest)
}

func (Withdraw) apply(s *State) {
	Undo{}.apply(s)
	s.Withdrawn = true
	if s.Application.Failed.IsZero() || !s.wantsFailedPair() { // otherwise it would be tried again
		s.clearHalt()
	}
}

func (d MarkStaged) apply(s *State) { s.Staged, s.ChangesOS = true, s.ChangesOS || d.ChangesOS }

func (d GrantLease) apply(s *State) {
	s.Fence++
	setKey(&s.Leases, d.ID, Lease{
		Fence: s.Fence, Subject: d.Subject, Version: d.Image.Version, K3s: d.Image.K3s, Source: d.Image.Source,
		Provisional: d.Provisional,
	})
	if s.Trial.IsLate && s.Trial.Kind == d.Subject.Kind {
		s.Trial.LastNode = d.ID
	}
}

func (d ReleaseLease) apply(s *State) { delete(s.Leases, d.ID) }

func (d Quarantine) apply(s *State) {
	known := slices.ContainsFunc(s.Quarantine, func(m QuarantineEntry) bool { return m.Digest == d.Digest && m.Model == d.Model })
	if !known && len(s.Quarantine) < maxQuarantine {
		s.Quarantine = append(s.Quarantine, d.QuarantineEntry)
	}
}

func (d RecordFailure) apply(s *State) {
	s.Failures = slices.DeleteFunc(s.Failures, func(f Failure) bool {
		// Drop the failures that this one supersedes: only the current configuration matters, and only the last image
		// that each node tried.
		replaced := f.Kind == KindConfiguration || f.Node == d.Node || f.ID == d.ID
		return f.Kind == d.Kind && replaced
	})
	if d.Kind == KindConfiguration || len(s.Failures) < maxFailures {
		s.Failures = append(s.Failures, d.Failure)
	}
}

func (d ClearFailure) apply(s *State) {
	s.Failures = slices.DeleteFunc(s.Failures, func(f Failure) bool { return f == d.Failure })
}

func (d ForgetNode) apply(s *State) {
	delete(s.Holds, d.ID)
	s.Failures = slices.DeleteFunc(s.Failures, func(f Failure) bool { return f.Node == d.ID })
	s.Quarantine = slices.DeleteFunc(s.Quarantine, func(m QuarantineEntry) bool { return m.Node == d.ID })
	if s.HaltedBy == d.ID {
		s.HaltedBy = ""
		if !s.Undo {
			s.HaltReason = nil
		}
	}
}

func (d Halt) apply(s *State) {
	if !s.IsHalted() {
		s.HaltReason, s.HaltedBy = d.Reason, d.By
	} else if s.HaltedBy != d.By {
		s.HaltedBy = "" // removing the first node must not hide the second cause
	}
}

func (d BeginRestart) apply(s *State) {
	if lease, has := s.Leases[d.ID]; has && lease.Fence == d.Fence {
		lease.Started = true
		s.Leases[d.ID] = lease
	}
}

func (d Start) Describe(func(string) string) string {
	if d.Target.Digest == "" {
		return "rollout stopped; nodes keep their current images"
	}
	return fmt.Sprintf("rollout of %s started (%s)", d.Target.Version, d.Origin)
}

func (d ObserveOrigin) Describe(func(string) string) string {
	return "recorded a new revision of " + d.Origin
}

func (d Hold) Describe(name func(string) string) string {
	if d.ID == "" {
		return "rollout paused: " + d.Reason.Explain(name).Paragraph()
	}
	return name(d.ID) + " is held: " + d.Reason.Explain(name).Paragraph()
}

func (d Resume) Describe(name func(string) string) string {
	if d.ID == "" {
		return "rollout resumed"
	}
	return name(d.ID) + " is no longer held"
}

func (Unpause) Describe(func(string) string) string { return "the rollout is no longer paused" }

func (Undo) Describe(func(string) string) string {
	return "rolling back to what the site ran before"
}

func (Withdraw) Describe(name func(string) string) string { return Undo{}.Describe(name) }

func (MarkStaged) Describe(func(string) string) string {
	return "the image is staged; reboots may begin"
}

func (d Halt) Describe(name func(string) string) string {
	return "rollout halted: " + d.Reason.Explain(name).Paragraph()
}

func (d ForgetNode) Describe(name func(string) string) string {
	return "cleared the rollout holds and recorded failures of " + name(d.ID) + ", which is no longer a member"
}

func (d Unquarantine) Describe(func(string) string) string {
	return d.Digest + " released from quarantine"
}

func (d GrantLease) Describe(name func(string) string) string {
	switch d.Subject.Kind {
	case KindK3sRestart:
		return fmt.Sprintf("%s acquired a lease to restart K3s", name(d.ID))
	case KindReassignment:
		return name(d.ID) + " acquired a lease to change its name or role"
	case KindReboot:
		return name(d.ID) + " acquired a lease to reboot"
	case KindConfiguration:
		return fmt.Sprintf("%s acquired a lease to apply configuration %s", name(d.ID), d.Subject.ID)
	}
	return fmt.Sprintf("%s acquired a lease to reboot into %s", name(d.ID), d.Image.Version)
}

func (d ReleaseLease) Describe(name func(string) string) string {
	return name(d.ID) + " released its lease"
}

func (d Quarantine) Describe(name func(string) string) string {
	on := cmp.Or(d.Model, "machines of unknown model")
	return fmt.Sprintf("image quarantined on %s: %s", on, d.Reason.Report(name))
}

func (d RecordFailure) Describe(name func(string) string) string {
	return fmt.Sprintf("%s rolled back from %s %s", name(d.Node), d.noun(), d.Subject.ID)
}

func (d ClearFailure) Describe(func(string) string) string {
	return fmt.Sprintf("%s %s may be retried", d.noun(), d.Subject.ID)
}

func (f Failure) noun() string {
	if f.Kind == KindConfiguration {
		return "configuration"
	}
	return "image"
}

func (d BeginRestart) Describe(name func(string) string) string { return name(d.ID) + " is restarting" }
