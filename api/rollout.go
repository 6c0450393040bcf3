package api

import (
	"cmp"
	"io"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// Rollout is how far a site is on its way to the operating system that it is to run, as `muster rollout status -o json`
// shows it.
type Rollout struct {
	Target RolloutTarget `json:"target"`
	State  rollout.Phase `json:"state"`
	// Conditions explain why the rollout is paused, halted, blocked or rolling back.
	Conditions condition.Reports `json:"conditions"`
	Machines   []RolloutMachine  `json:"machines"`
	// History are the targets until now, the present one last.
	History []rollout.HistoryEntry `json:"history"`
	// Followed is the tag that the site follows, if it does.
	Followed *RolloutTag `json:"followed,omitempty"`
	// Offers are images on sticks, which an admin may have the site run.
	Offers []RolloutOffer `json:"offers,omitempty"`
}

// RolloutTag is the tag that a site follows.
type RolloutTag struct {
	rollout.TagState

	// Reason is set if the site does not take the image that the tag names.
	Reason condition.Report `json:"reason,omitzero"`
}

// RolloutOffer is an image on a stick in a machine.
type RolloutOffer struct {
	Hostname string `json:"hostname"`
	Version  string `json:"version"`
	Source   string `json:"source"` // what `muster rollout start` takes; empty if only a worker vouches for it
}

// RolloutTarget is what the site is to run; all of it is empty while nobody said.
type RolloutTarget struct {
	Version string `json:"version"`
	Digest  string `json:"digest"`
	Source  string `json:"source"`
}

// RolloutMachine is where a machine is on its way.
type RolloutMachine struct {
	Hostname string       `json:"hostname"`
	ID       string       `json:"id"`
	Role     roles.Role   `json:"role"`
	Step     rollout.Step `json:"step"`
	// Held means that the rollout skips the node until `muster rollout resume NODE`, or until its hold expires.
	Held bool `json:"held"`
	// ImageVersion is what the machine runs.
	ImageVersion string `json:"image_version"`
	// Conditions explain what the node waits for, or why it is skipped.
	Conditions condition.Reports `json:"conditions"`
	// Snapshot names the one on a master's disk from before its newer K3s changed the cluster's datastore.
	Snapshot string `json:"snapshot,omitempty"`
}

// IsFinished tells whether nothing moves any more: the rollout is done, or only a person can go on.
func (r Rollout) IsFinished() bool {
	return r.State == rollout.PhaseDone || r.State == rollout.PhaseHalted
}

// What a person may do to a rollout.
const (
	RolloutStart        = "start"
	RolloutStop         = "stop"
	RolloutPause        = "pause"
	RolloutResume       = "resume"
	RolloutUndo         = "undo"
	RolloutUnquarantine = "unquarantine"
)

// RolloutRequest asks for a change of a rollout.
type RolloutRequest struct {
	Action string `json:"action"`
	// Target is for start. Without one it is only said whether this node may. An image with a source and no digest is
	// fetched by this node first, which takes as long as it takes.
	Target *rollout.Target `json:"target,omitempty"`
	// Tag is the one that the site follows, when it is what asks for a start.
	Tag string `json:"-"`
	// Resource is the revision of the resource Site, when that asks for a start, and ExpectedDigest the digest of the target
	// that it is to replace.
	Resource       string `json:"-"`
	ExpectedDigest string `json:"-"`
	// Node is a host name or a peer ID, for pause and resume; empty is the whole site.
	Node   string    `json:"node,omitempty"`
	Reason string    `json:"reason,omitempty"`
	Until  time.Time `json:"until,omitzero"`
	// Digest is for unquarantine.
	Digest string `json:"digest,omitempty"`
}

// WithConditions returns a state, followed by the conditions that explain it.
func WithConditions(state string, conditions condition.Reports) string {
	if len(conditions) == 0 {
		return state
	}
	return state + ": " + conditions.Paragraph()
}

// WriteRollout writes what `muster rollout status` shows a person.
func WriteRollout(w io.Writer, r Rollout) error {
	var b printer
	if tag := r.Followed; tag != nil {
		b.line("%s", tag.Describe(tag.Reason))
	}
	if r.Target.Digest == "" {
		b.line("this site has no target: `muster rollout start` gives it one")
	} else {
		state := WithConditions(string(r.State), r.Conditions)
		b.line("%s (%s): %s\n", cmp.Or(r.Target.Version, "the target"), shortImage(r.Target.Digest), state)
	}
	pending := func(m RolloutMachine) bool { return m.Step != rollout.Done }
	if r.Target.Digest == "" && !slices.ContainsFunc(r.Machines, pending) {
		return b.flush(w)
	}
	header := []string{"NODE", "ROLE", "IMAGE", "STEP", "REASON"}
	if err := WriteTable(&b, header, r.Machines, func(m RolloutMachine) []string {
		return []string{m.Hostname, string(m.Role), m.ImageVersion, string(m.Step), m.Conditions.Paragraph()}
	}); err != nil {
		return err
	}
	for _, m := range r.Machines {
		if m.Snapshot != "" {
			b.line("%s has the snapshot %s, from before K3s changed the cluster's data.", m.Hostname, m.Snapshot)
		}
	}
	return b.flush(w)
}

// WriteRolloutHistory writes the table of `muster rollout history`.
func WriteRolloutHistory(w io.Writer, history []rollout.HistoryEntry) error {
	return WriteTable(w, []string{"TIME", "IMAGE", "BY", "SOURCE"}, history, func(p rollout.HistoryEntry) []string {
		version := cmp.Or(p.Version, shortImage(p.Digest), "none: the rollout was stopped")
		return []string{p.At.Local().Format(time.DateTime), version, p.Origin, p.Source}
	})
}
