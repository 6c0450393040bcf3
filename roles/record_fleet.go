package roles

import (
	"errors"
	"time"
)

// KeyFleet is the key of the site's Fleet record.
const KeyFleet = "fleet"

// Fleet is what `muster fleet apply` keeps at a site. The next run may be another admin's, from another checkout, so the
// sites are its only memory. The site itself writes only the trial's [Observation].
type Fleet struct {
	// Serial counts the command's writes. Of two concurrent runs, only one can write the next.
	Serial uint64 `json:"serial"`
	// Source is the origin of the revision with the number Revision. Any later revision was applied by hand.
	Source   Source `json:"source,omitzero"`
	Revision uint64 `json:"revision,omitempty"`
	// Ignored describes what the site has not accepted of that revision, such as a revoked key.
	Ignored []string `json:"ignored,omitempty"`
	// GoodDigest is the [Source.Digest] of the last earlier revision that passed its trial.
	GoodDigest string `json:"good_digest,omitempty"`
	// MatchedRun is the last run after which the site had what the directory said.
	MatchedRun FleetRun  `json:"matched_run,omitempty"`
	Trial      RingTrial `json:"trial,omitzero"`

	// Pending is the source of a change that waits for other sites. It has stalled if it still waits at Deadline.
	Pending  Source    `json:"pending,omitzero"`
	Deadline time.Time `json:"deadline,omitzero"`
	// HeldSince is when the site began to wait, for Pending or for a change that Pending has replaced.
	HeldSince time.Time `json:"held_since,omitzero"`
	// OnTrial has the sites that were sent a change and were not seen to pass, by name. It tells a site that vanished
	// during its change from one that was offline before.
	OnTrial map[string]FleetRun `json:"on_trial,omitempty"`
}

// FleetRun orders the runs of `muster fleet apply`. It is a hybrid logical clock, in Unix milliseconds.
type FleetRun int64

// Source is a state of a fleet directory, and its first use at the site.
type Source struct {
	// Commit is the last Git commit that changed a hand-edited file. It is empty without Git.
	Commit string `json:"commit,omitempty"`
	// IsUncommitted is set if the files had edits on top of Commit.
	IsUncommitted bool `json:"uncommitted,omitempty"`
	// Digest identifies the site's files as they are stored, never their decrypted text.
	Digest string `json:"digest"`
	// Author is the user who applied it. The site fills it in.
	Author string    `json:"author"`
	At     time.Time `json:"at"`
}

// RingTrial is the time for which a site must run a change, and be no worse with it, before other sites get it.
type RingTrial struct {
	// Run is the run that began the trial.
	Run FleetRun `json:"run"`
	// Paths has a short hash of each path of the configuration that is on trial. Empty means all.
	Paths       []string      `json:"paths,omitempty"`
	Wait        time.Duration `json:"wait"`
	Observation Observation   `json:"observation,omitzero"`
}

// Observation is what the site's checks have shown during a [RingTrial].
type Observation struct {
	// Baseline has the checks that failed before the change, and have not passed since.
	Baseline FailedChecks `json:"baseline,omitempty"`
	// Elapsed is how long the site has run the change without another failure. Time without power does not count.
	Elapsed time.Duration `json:"elapsed,omitempty"`
	// Regressions names the checks whose failure ended the trial.
	Regressions []string `json:"regressions,omitempty"`
}

// FailedChecks has the subjects of each failed check, by its name. A check without subjects has failed as a whole.
type FailedChecks map[string][]string

// HasFailed reports whether a check became worse during the wait.
func (t RingTrial) HasFailed() bool { return len(t.Observation.Regressions) > 0 }

// IsRunning reports whether the trial has neither passed nor failed.
func (t RingTrial) IsRunning() bool { return !t.HasFailed() && t.Remaining() > 0 }

// Remaining returns the rest of the wait.
func (t RingTrial) Remaining() time.Duration { return max(0, t.Wait-t.Observation.Elapsed) }

// ErrFleetChanged means that a run has based its record on one that has been replaced since.
var ErrFleetChanged = errors.New("another `muster fleet apply` has changed the site in the meantime")

// Update returns the record after a user has written next. It keeps the observation unless a new trial begins.
func (f Fleet) Update(next Fleet, user string) (Fleet, error) {
	if next.Serial != f.Serial+1 {
		return f, ErrFleetChanged
	}
	if next.Trial.Run == f.Trial.Run {
		next.Trial.Observation = f.Trial.Observation
	}
	if next.Source.Digest != "" && !next.Source.At.Equal(f.Source.At) {
		next.Source.Author = user
	}
	if next.Pending.Digest != "" && !next.Pending.At.Equal(f.Pending.At) {
		next.Pending.Author = user
	}
	return next, nil
}

func checkFleet(c change[Fleet]) error {
	if c.new.Serial < c.old.Serial {
		return errors.New("the fleet record's serial number must not decrease")
	}
	return nil
}
