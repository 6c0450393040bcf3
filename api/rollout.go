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

// Rollout is the status of a site's rollout, as shown by `muster rollout status -o json`.
type Rollout struct {
	Target RolloutTarget `json:"target"`
	State  rollout.Phase `json:"state"`
	// Conditions explain why the rollout is paused, halted, blocked or rolling back.
	Conditions condition.Reports `json:"conditions"`
	Machines   []RolloutMachine  `json:"machines"`
	// Notes are those of `muster image check` about the target, such as the files that a persistent path hides.
	Notes []string `json:"notes,omitempty"`
	// Application is set once the site has tried an application.
	Application *RolloutApplication `json:"application,omitempty"`
	// History lists the targets so far, with the current one last.
	History []rollout.HistoryEntry `json:"history"`
	// FollowsTag and FollowsResource mean that upgrade.follow names a tag, or the Site resource.
	FollowsTag      bool `json:"follows_tag,omitempty"`
	FollowsResource bool `json:"follows_resource,omitempty"`
	// Followed is the image tag that the site tracks for updates, once the site has checked it.
	Followed *RolloutTag `json:"followed,omitempty"`
	// Offers are images on USB drives that an admin can roll out.
	Offers []RolloutOffer `json:"offers,omitempty"`
	// LimitRate is upgrade.limit_rate, in bytes per second.
	LimitRate int64 `json:"limit_rate,omitempty"`
	// Changes describe the release and the values that the request has set.
	Changes []string `json:"changes,omitempty"`
	// Interruptions are set in the response to a start.
	Interruptions Interruptions `json:"interruptions,omitempty"`
}

// RolloutApplication is the state of the site's application. The strings are versions of bundles.
type RolloutApplication struct {
	State rollout.ApplicationMode `json:"state"`
	// Version is the application that is installed, or is being installed.
	Version string `json:"version"`
	// Good is the last one that passed its health check, and Previous the one before it.
	Good     string `json:"good,omitempty"`
	Previous string `json:"previous,omitempty"`
	// Failed is set if the last trial failed. Reason then names the pod or the chart.
	Failed string           `json:"failed,omitempty"`
	Reason condition.Report `json:"reason,omitzero"`
	// Repair describes a repair that is in progress, or has failed.
	Repair condition.Reports `json:"repair,omitempty"`
}

// Summary returns a form like "v9, on trial; the last good version is v8".
func (a RolloutApplication) Summary() string {
	switch {
	case a.State == rollout.ModeTrial && a.Good != "":
		return a.Version + ", on trial; the last good version is " + a.Good
	case a.State == rollout.ModeTrial:
		return a.Version + ", on trial"
	case len(a.Repair) > 0 && a.State == rollout.ModeRollback:
		return a.Version + ", under repair"
	case len(a.Repair) > 0:
		return a.Version + ", not repaired"
	case a.State == rollout.ModeRollback:
		return "rolling back to " + a.Version
	case a.State == rollout.ModeFailed:
		return a.Version + ", failed"
	case a.Failed != "" && a.Failed == a.Version:
		return a.Version + ", rolled back to its last good values"
	case a.Failed != "":
		return a.Version + ", rolled back from " + a.Failed
	}
	return a.Version
}

// RolloutTag is the image tag that a site tracks for updates.
type RolloutTag struct {
	rollout.TagState

	// Reason explains why the site does not roll out the tag's image. It is unset otherwise.
	Reason condition.Report `json:"reason,omitzero"`
}

// RolloutOffer is an image on a USB drive in a node.
type RolloutOffer struct {
	Hostname string `json:"hostname"`
	Version  string `json:"version"`
	Source   string `json:"source"` // argument for `muster rollout start`; empty if only a worker reports it
}

// RolloutTarget is the site's desired image. It is zero if no target is set.
type RolloutTarget struct {
	Version string `json:"version"`
	Digest  string `json:"digest"`
	Source  string `json:"source"`
	// IsBundle means that the target has an application.
	IsBundle bool `json:"bundle,omitempty"`
}

// RolloutMachine is one node's progress in a rollout.
type RolloutMachine struct {
	Hostname string       `json:"hostname"`
	ID       string       `json:"id"`
	Role     roles.Role   `json:"role"`
	Step     rollout.Step `json:"step"`
	// Held means that the rollout skips the node until `muster rollout resume NODE`, or until its hold expires.
	Held bool `json:"held"`
	// ImageVersion is the version of the running image.
	ImageVersion string `json:"image_version"`
	// Conditions explain what the node waits for, or why it is skipped.
	Conditions condition.Reports `json:"conditions"`
	// Snapshot names the snapshot that a master took before a newer K3s migrated the datastore.
	Snapshot string `json:"snapshot,omitempty"`
}

// IsFinished reports whether the rollout is done, or is halted until a user intervenes.
func (r Rollout) IsFinished() bool {
	return r.State == rollout.PhaseDone || r.State == rollout.PhaseHalted
}

// Rollout actions.
const (
	RolloutStart        = "start"
	RolloutCheckTag     = "check-tag"
	RolloutPause        = "pause"
	RolloutResume       = "resume"
	RolloutUndo         = "undo"
	RolloutRepair       = "repair"
	RolloutUnquarantine = "unquarantine"
)

// RolloutRequest requests an action on the rollout.
type RolloutRequest struct {
	Action string `json:"action"`
	// Target is the image for start. If it is nil, the node only checks whether it may start a rollout. If it has a
	// source but no digest, the node fetches the image first, without a timeout.
	Target *rollout.Image `json:"target,omitempty"`
	// Now is for start, and is as in [ConfigurationRequest].
	Now bool `json:"now,omitempty"`
	// SkipGates is for resume. It lets the current change skip upgrade.wait_for and failing restart hooks, and ends no
	// pause or halt.
	SkipGates bool `json:"skip_gates,omitempty"`
	// Tag is the followed tag, if that triggered the start.
	Tag string `json:"-"`
	// Resource is the revision of the Site resource, if that triggered the start.
	Resource string `json:"-"`
	// Release is the reference of upgrade.release or of the installation media's bundle, if that triggered the start.
	Release string `json:"-"`
	IsMedia bool   `json:"-"`
	// Node is a host name or a peer ID, for pause and resume; empty is the whole site.
	Node   string    `json:"node,omitempty"`
	Reason string    `json:"reason,omitempty"`
	Until  time.Time `json:"until,omitzero"`
	// Digest is for unquarantine.
	Digest string `json:"digest,omitempty"`
}

// IsAutomatic reports whether a controller has made the request, for the release that the site's configuration names.
func (r RolloutRequest) IsAutomatic() bool { return cmp.Or(r.Tag, r.Resource, r.Release) != "" }

// WithConditions returns a state, followed by the conditions that explain it.
func WithConditions(state string, conditions condition.Reports) string {
	if len(conditions) == 0 {
		return state
	}
	return state + ": " + conditions.Paragraph()
}

// WriteRollout writes the output of `muster rollout status`.
func WriteRollout(w io.Writer, r Rollout) error {
	var b printer
	for _, change := range r.Changes {
		b.line("%s", change)
	}
	if tag := r.Followed; tag != nil {
		b.line("%s", tag.Describe(tag.Reason))
	}
	switch {
	case r.Target.Digest != "":
		state := WithConditions(r.State.Label(), r.Conditions)
		b.line("%s (%s): %s\n", cmp.Or(r.Target.Version, "Target image"), shortImage(r.Target.Digest), state)
	case r.FollowsTag:
		b.line("No target image is set. Run `muster rollout start` to check the site's tag now.")
	case r.FollowsResource:
		b.line("No target image is set. Set one in the Site resource in Kubernetes.")
	default:
		b.line("No target image is set. Run `muster rollout start IMAGE` to set one.")
	}
	if a := r.Application; a != nil {
		b.line("Application: %s", a.Summary())
		if a.Failed != "" && !r.Conditions.Has(condition.ApplicationRejected) {
			b.line("%s failed: %s", a.Failed, a.Reason.Text())
		}
		b.line("")
	}
	pending := func(m RolloutMachine) bool { return m.Step != rollout.Done }
	if r.Target.Digest == "" && !slices.ContainsFunc(r.Machines, pending) {
		return b.flush(w)
	}
	header := []string{"NODE", "ROLE", "IMAGE", "STEP", "REASON"}
	if err := WriteTable(&b, header, r.Machines, func(m RolloutMachine) []string {
		return []string{m.Hostname, m.Role.Label(), m.ImageVersion, m.Step.Label(), m.Conditions.Paragraph()}
	}); err != nil {
		return err
	}
	for _, note := range r.Notes {
		b.line("note: %s", note)
	}
	for _, m := range r.Machines {
		if m.Snapshot != "" {
			b.line("%s took snapshot %s before K3s migrated the datastore.", m.Hostname, m.Snapshot)
		}
	}
	return b.flush(w)
}

// WriteRolloutHistory writes the table of `muster rollout history`.
func WriteRolloutHistory(w io.Writer, history []rollout.HistoryEntry) error {
	return WriteTable(w, []string{"TIME", "IMAGE", "ORIGIN", "SOURCE"}, history, func(p rollout.HistoryEntry) []string {
		version := cmp.Or(p.Version, shortImage(p.Digest), "none (rollout stopped)")
		return []string{p.At.Local().Format(time.DateTime), version, p.Origin, p.Source}
	})
}
