package rollout

import (
	"maps"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/skew"
)

// State is a site's committed rollout state and restart leases. It is one ledger record, updated only by
// compare-and-set, so a decision based on stale state has no effect.
type State struct {
	// Target is the OS image or bundle to which the site's release has resolved.
	Target Image `json:"target"`
	// OriginRevisions holds the last revision of each source of targets.
	OriginRevisions map[string]string `json:"origin_revisions,omitempty"`
	// Followed is the image tag that the site tracks for updates, if any.
	Followed TagState `json:"followed,omitzero"`
	// History lists the recent targets, with the current one last.
	History []HistoryEntry `json:"history,omitempty"`
	// Attempt counts how often a rollout was started or resumed. That is how a user asks for another download of content
	// that a node has given up on.
	Attempt uint64 `json:"attempt,omitempty"`
	// Staged means that the target is staged on every machine that can stage it.
	// No upgrade restart begins before that.
	Staged bool `json:"staged,omitempty"`
	// ChangesOS means that the target is a bundle whose OS image was new to the site. Only then does Undo apply to it.
	ChangesOS bool `json:"changes_os,omitempty"`
	// Application is the state of the site's application.
	Application ApplicationState `json:"application,omitzero"`
	// Pair holds the values that the site should use, and the application that was the target when they arrived.
	Pair Pair `json:"pair,omitzero"`
	// Trial is the assessment of the target's OS image, or of the configuration, by the cluster's workloads.
	Trial Trial `json:"trial,omitzero"`
	// TrialInterrupted means that a configuration's trial has replaced that of the target, which is yet to continue.
	TrialInterrupted bool `json:"trial_interrupted,omitempty"`
	// Suspect is set from the failure of the target's trial until its rollback has shown whether the image was the cause.
	Suspect Suspect `json:"suspect,omitzero"`
	// Regression is the last configuration that failed its trial.
	Regression Regression `json:"regression,omitzero"`

	// Leases holds the restart leases by node ID.
	Leases map[string]Lease `json:"leases,omitempty"`
	// Fence is the fencing token of the most recent lease.
	Fence uint64 `json:"fence,omitempty"`
	// Failures are the images and configurations that nodes rolled back from outside of a rollout. Other nodes do not
	// try them.
	Failures []Failure `json:"failures,omitempty"`

	// Holds lists the machines that are pinned to their image by a user or after a failed rollback, by node ID. The key
	// "" pauses the whole rollout.
	Holds map[string]HoldInfo `json:"holds,omitempty"`
	// Quarantine lists the images that failed on a hardware model.
	Quarantine []QuarantineEntry `json:"quarantine,omitempty"`
	// HaltReason explains why the planner has halted the rollout. It is empty while the rollout continues.
	HaltReason condition.List `json:"halt_reason,omitempty"`
	// HaltedBy is the ID of the node that caused the halt. It is empty if several did.
	HaltedBy string `json:"halted_by,omitempty"`
	// Undo means that the site returns to what it ran before the target: the previous image and application.
	Undo bool `json:"undo,omitempty"`
	// UndoOnly limits Undo to the OS of the node with this ID, see [Trial.IsLate].
	UndoOnly string `json:"undo_only,omitempty"`
	// Withdrawn means that the configuration names the result of Undo, which therefore lasts until the next target.
	Withdrawn bool `json:"withdrawn,omitempty"`
	// Urgent is --now: what the configuration has yet to do waits for neither the window nor an earlier pause.
	Urgent bool `json:"urgent,omitempty"`
	// SkipsGates means that the current change does not wait for upgrade.wait_for, a failing restart hook, a tiebreaker or a
	// workload that has stalled it.
	SkipsGates bool `json:"skips_gates,omitempty"`
}

// HistoryEntry is a past or current target.
type HistoryEntry struct {
	Image
	Origin string `json:"origin"`
	// At is the wall-clock time on the node that set it.
	At time.Time `json:"at"`
	// ApplicationDigest is set for a bundle. The entry omits the rest of its application, because the record's size is limited.
	ApplicationDigest string `json:"application_digest,omitempty"`
}

func newHistoryEntry(image Image, origin string, at time.Time) HistoryEntry {
	entry := HistoryEntry{Image: image, Origin: origin, At: at, ApplicationDigest: image.Application.Digest}
	entry.Application = Application{}
	entry.Notes = nil
	return entry
}

// Lease is a node's permission to restart. While the lease lasts, the node counts as unavailable.
type Lease struct {
	// Fence is a fencing token that increases with every lease, so that a partitioned node cannot mistake a later lease
	// for its own.
	Fence uint64 `json:"fence"`
	Subject
	// Version, K3s and Source describe the image of an upgrade, whose digest is the subject's ID.
	Version string       `json:"version,omitempty"`
	K3s     skew.Version `json:"k3s,omitzero"`
	Source  string       `json:"source,omitempty"`
	// Provisional means that the holder may drain, but not restart: the pods that it evicts have yet to work elsewhere.
	Provisional bool `json:"provisional,omitempty"`
	// Started means that the holder has committed to the restart. The lease can no longer be revoked.
	Started bool `json:"started,omitempty"`
}

// Image returns the image of an upgrade lease.
func (l Lease) Image() Image {
	return Image{Digest: l.Subject.ID, Version: l.Version, K3s: l.K3s, Source: l.Source}
}

// Failure is an image or a configuration that a node rolled back from.
type Failure struct {
	Subject
	Node string `json:"node"`
}

// Failure returns the recorded failure of a subject, or the zero value if there is none.
func (s State) Failure(subject Subject) Failure {
	for _, f := range append([]Failure{s.Regression.Failure}, s.Failures...) {
		if f.Subject == subject {
			return f
		}
	}
	return Failure{}
}

// HoldInfo explains why a node or the site is held. If Until is zero, the hold lasts until a user resumes it.
type HoldInfo struct {
	Reason condition.List `json:"reason"`
	Until  time.Time      `json:"until,omitzero"`
}

func (h HoldInfo) appliesAt(now time.Time) bool { return h.Until.IsZero() || now.Before(h.Until) }

// IsPaused reports whether a hold of the whole site stops the rollout at the given time. It stops no urgent one.
func (s State) IsPaused(now time.Time) bool {
	hold, has := s.Holds[""]
	return has && hold.appliesAt(now) && !s.Urgent
}

// QuarantineEntry is an image that failed on a hardware model.
type QuarantineEntry struct {
	Digest string              `json:"digest"`
	Model  string              `json:"model"`
	Reason condition.Condition `json:"reason"`
	Node   string              `json:"node"` // ID of the node that reported it
}

// IsHalted reports whether the planner has halted the rollout.
func (s State) IsHalted() bool { return len(s.HaltReason) > 0 }

func (s *State) clearHalt() {
	s.HaltReason = nil
	s.HaltedBy = ""
	s.Suspect = Suspect{}
}

// undoesOS reports whether a machine rolls back to its previous image, if it runs the target.
func (s State) undoesOS(m *Machine) bool {
	if s.UndoOnly != "" {
		return s.UndoOnly == m.ID
	}
	return s.Undo && (s.Target.Application.IsZero() || s.ChangesOS)
}

func (s State) clone() State {
	s.OriginRevisions, s.Leases = maps.Clone(s.OriginRevisions), maps.Clone(s.Leases)
	s.Holds, s.Quarantine = maps.Clone(s.Holds), slices.Clone(s.Quarantine)
	s.History, s.Failures = slices.Clone(s.History), slices.Clone(s.Failures)
	s.Trial.Baseline = maps.Clone(s.Trial.Baseline)
	return s
}

// setKey sets (*m)[key], allocating the map if it is nil.
func setKey[M ~map[K]V, K comparable, V any](m *M, key K, value V) {
	if *m == nil {
		*m = M{}
	}
	(*m)[key] = value
}

// Source returns the source of a current or past target image, or "" if it is unknown.
func (s State) Source(digest string) string { return s.findImage(digest).Source }

// TargetK3s returns the target's K3s version. A bundle without an OS keeps that of the target before it.
func (s State) TargetK3s() skew.Version {
	if s.Target.Application.IsZero() || s.Target.HasOS() {
		return s.Target.K3s
	}
	for _, entry := range slices.Backward(s.History) {
		if !entry.K3s.IsZero() {
			return entry.K3s
		}
	}
	return skew.Version{}
}

// findImage returns the current or past target image that matches digest, or the zero value.
func (s State) findImage(digest string) Image {
	if s.Target.Digest == digest || s.Target.Matches(digest) {
		return s.Target
	}
	for _, entry := range slices.Backward(s.History) {
		if entry.Digest == digest || entry.Matches(digest) {
			return entry.Image
		}
	}
	return Image{}
}
