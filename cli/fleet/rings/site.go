// Package rings decides which sites of a fleet get their change now. It has no I/O and no clock.
//
// A change is judged path by path. A site vouches for a path once it has run it for its wait and been no worse; the site
// measures that itself ([roles.RingTrial]). For each path that a site lacks:
//
//   - Every earlier ring that is to have the same value must pass. A ring without that value must pass if it changes the
//     same path, which covers the values that differ per site.
//   - A ring passes if one of those sites vouches, and none has failed, has vanished or is still on trial.
//   - If no earlier ring has tested the change, one site goes first. Only the first of several rings goes together.
//
// A first configuration, a return to the last good one and a revocation wait for nothing.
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
	Excluded       // it neither vouches nor holds: it is skipped, not accepted, or too far behind
	Edited         // somebody has changed it by hand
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
	// Failures are the checks that fail now. IsWorse is set if the record does not excuse them.
	Failures roles.FailedChecks
	IsWorse  bool
	// Differs is set unless the site has exactly its files. Lacks has the paths whose values differ. For an offline site,
	// it is an estimate.
	Differs bool
	Lacks   map[string]bool
	// IsRevocation is set if the change only withdraws signing keys.
	IsRevocation bool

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

func (s *Site) isFirst() bool  { return s.Record.Source.Digest == "" }
func (s *Site) isReturn() bool { return s.Record.GoodDigest == s.Digest }

func (s *Site) isPresent() bool { return s.State != Offline && s.State != Excluded }

// Evidence is what a site says about a change. A later value takes precedence within a ring.
type Evidence int

// The kinds of evidence.
const (
	None      Evidence = iota
	Unreached          // it was offline before the change
	Untried            // it does not have the change, or has been edited
	Postponed          // it has the change, but does not run it yet
	Passed
	Running  // it is on trial
	Degraded // it has passed, but is worse now
	Vanished // it has been offline since it was sent the change
	Failed
)

// verdict returns the state of the site's own trial.
func (s *Site) verdict() Evidence {
	trial := s.Record.Trial
	switch {
	case !s.isPresent():
		return Unreached
	case s.State == Edited, s.State == Partial, s.isFirst():
		return Untried
	case s.State == Halted, trial.HasFailed():
		return Failed
	case s.State == Deferred:
		return Postponed
	case s.State == Applying:
		return Running
	case s.IsWorse && trial.IsRunning():
		return Failed
	case s.IsWorse:
		return Degraded
	case trial.IsRunning():
		return Running
	}
	return Passed
}

// path is a path of the configuration, with its form in [roles.RingTrial.Paths].
type path struct{ name, id string }

func newPath(name string) path { return path{name, fmt.Sprintf("%.4x", sha256.Sum256([]byte(name)))} }

// tries reports whether the site's last trial covers p. The other paths have passed an earlier one.
func (s *Site) tries(p path) bool {
	paths := s.Record.Trial.Paths
	return len(paths) == 0 || slices.Contains(paths, p.id)
}
