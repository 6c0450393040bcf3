// Package rings decides which sites of a fleet get their configuration change now. It has no I/O and no clock.
//
// Rings are ordered groups of sites. A site that gets a change begins a trial ([roles.RingTrial]). It passes once it has
// run the change for upgrade.ring_wait without a new failure of a health check. A site gets all of its change or none,
// so these rules must hold for each YAML path that changes:
//
//   - Each earlier ring must have passed. The sites that count are those whose files have the same value. If the ring
//     has none, as for a key that differs per site, those that change the same path count. Other rings are ignored.
//   - A ring has passed if one of those sites has, and none is on trial, has failed, or went offline with the change.
//   - If no earlier ring has tested the change, one site is the canary. But the first of several rings changes at once.
//
// A site's first configuration, a revert to its last good one and the revocation of a key bypass the rings.
//
// For example, sites a and b are in ring 0, c is in ring 1, and a commit sets upgrade.release to v2 for all three:
//
//  1. Site b is offline. [Plan] sends v2 to a, and gives c a [Hold] that names a as [Running].
//  2. After its wait, a has [Passed]. That outranks b's [OfflineBefore], so the next Plan sends v2 to c.
//  3. Had b gone offline after getting v2, that might be the cause. [OfflineSince] outranks Passed, so c would wait.
package rings

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"time"

	"github.com/muster-edge/muster/roles"
)

// State is what a site is doing with the configuration that it has.
type State int

// The states of a site.
const (
	Offline  State = iota
	Excluded       // its trial does not count: it is skipped, not accepted, or too far behind
	Edited         // a user has changed it outside the fleet directory
	Partial        // no node runs all of it
	Deferred       // until its window opens, or its pause ends
	Applying
	Halted
	InEffect
)

// Site is what the directory wants for a site, and what the site reports.
type Site struct {
	Name string
	// Ring is the position of the site's ring, from 0.
	Ring int
	// Digest, Values and Wait are from the site's files. Values are by path, and may be ciphertext.
	Digest string
	Values map[string]string
	Wait   time.Duration

	State State
	// Record is the last one that this run has read.
	Record roles.Fleet
	// Failures are the checks that fail now. HasRegressed is set if one is not in the trial's baseline.
	Failures     roles.FailedChecks
	HasRegressed bool
	// Differs is set unless the site has exactly its files. ChangedPaths has the paths whose values differ. For an
	// offline site, it is an estimate.
	Differs      bool
	ChangedPaths map[string]bool
	// IsRevocation is set if the change only withdraws signing keys.
	IsRevocation bool
	// IsNewer is set if the site is refused because of [Newer]. Its values are unknown, so its state must be [Edited].
	IsNewer bool

	// IsSelected is set if the run is for this site, and IsDue if the site is to get its files as soon as the rings allow.
	// A site that is due and does not differ repeats its change.
	IsSelected, IsDue bool
}

// Newer returns the source that makes a checkout too old for a site, if there is one. ancestors has the checkout's
// commits.
func Newer(record roles.Fleet, ancestors map[string]bool) (roles.Source, bool) {
	latest := record.Source
	if record.Pending.Digest != "" {
		latest = record.Pending
	}
	return latest, latest.Commit != "" && !ancestors[latest.Commit]
}

func (s *Site) isUnconfigured() bool { return s.Record.Source.Digest == "" }
func (s *Site) isRevert() bool       { return s.Record.GoodDigest == s.Digest }

func (s *Site) isParticipating() bool { return s.State != Offline && s.State != Excluded }

// Evidence is the state of a change at one site. That of a ring is the highest among its sites.
type Evidence int

// The kinds of evidence.
const (
	None          Evidence = iota
	OfflineBefore          // it was offline before the change
	Untried                // it does not have the change, or has been edited
	Postponed              // it has the change, but does not run it yet
	Passed
	Running      // it is on trial
	Degraded     // it has passed, but is worse now
	OfflineSince // it has been offline since it was sent the change
	Failed
)

// trialResult returns the state of the site's own trial.
func (s *Site) trialResult() Evidence {
	trial := s.Record.Trial
	switch {
	case !s.isParticipating():
		return OfflineBefore
	case s.State == Edited, s.State == Partial, s.isUnconfigured():
		return Untried
	case s.State == Halted, trial.HasFailed():
		return Failed
	case s.State == Deferred:
		return Postponed
	case s.State == Applying:
		return Running
	case s.HasRegressed && trial.IsRunning():
		return Failed
	case s.HasRegressed:
		return Degraded
	case trial.IsRunning():
		return Running
	}
	return Passed
}

// path is a path of the configuration, with its form in [roles.RingTrial.Paths].
type path struct{ name, id string }

func newPath(name string) path { return path{name, fmt.Sprintf("%.4x", sha256.Sum256([]byte(name)))} }

// trialCovers reports whether the site's last trial covers p. The other paths have passed an earlier one.
func (s *Site) trialCovers(p path) bool {
	paths := s.Record.Trial.Paths
	return len(paths) == 0 || slices.Contains(paths, p.id)
}
