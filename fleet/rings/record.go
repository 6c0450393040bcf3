package rings

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/muster-edge/muster/roles"
)

// StallTimeout is how long a change may wait without progress.
const StallTimeout = 24 * time.Hour

// Limits that keep a record well within one request. A trial with more paths covers all.
const maxPaths, maxOnTrial = 256, 256

// planRecords adds to the steps what later runs must know.
func (p *planner) planRecords() {
	var lastTrial roles.FleetRun
	for i, s := range p.Sites {
		lastTrial = max(lastTrial, min(s.Record.Trial.Run, p.Run))
		if p.steps[i].Send {
			lastTrial = p.Run
		}
	}
	onTrial := make([]map[string]roles.FleetRun, p.lastRing+1)
	for ring := range onTrial {
		onTrial[ring] = p.nextOnTrial(ring)
	}
	for i := range p.Sites {
		s := &p.Sites[i]
		step := &p.steps[i]
		if !s.isParticipating() && !step.Send {
			continue
		}
		next := s.Record
		next.OnTrial = onTrial[s.Ring]
		if step.Send {
			p.beginTrial(s, &next)
		}
		switch {
		case s.IsNewer: // no later run from this history will change it, so it has stalled
			next = s.Record
			next.Deadline = p.deadline(Hold{Site: i, Evidence: Failed}, next.Deadline)
		case !step.Hold.IsZero():
			next.Pending = p.source(s, next.Pending)
			next.HeldSince = cmp.Or(next.HeldSince, p.Source.At)
			next.Deadline = p.deadline(step.Hold, next.Deadline)
			if p.isHeldByRestartedTrials(s, step.Hold, next.HeldSince) {
				next.Deadline = next.HeldSince
			}
		case step.Send, !s.Differs:
			next.MatchedRun = min(max(next.MatchedRun, lastTrial), p.Run)
			if s.IsSelected {
				next.Source = p.source(s, next.Source)
				next.Pending = roles.Source{}
				next.Deadline = time.Time{}
				next.HeldSince = time.Time{}
			}
		}
		if step.Send || !reflect.DeepEqual(next, s.Record) {
			next.Serial++
			step.Record = &next
		}
	}
}

// source returns the checkout as a source for s. It keeps the author and the time of last if nothing else differs.
func (p *planner) source(s *Site, last roles.Source) roles.Source {
	next := p.Source
	next.Digest = s.Digest
	isSame := next.Digest == last.Digest && next.Commit == last.Commit
	if isCommittedNow := last.IsUncommitted && !next.IsUncommitted; isSame && !isCommittedNow {
		return last
	}
	if hasCommittedFiles := next.Digest == last.Digest && !last.IsUncommitted; hasCommittedFiles {
		next.IsUncommitted = false // the edits are for other sites
	}
	return next
}

// beginTrial sets the trial of a site that gets its files. What has not passed yet stays on trial.
func (p *planner) beginTrial(s *Site, next *roles.Fleet) {
	last := s.Record.Trial
	result := s.trialResult()
	if isSameSettings := s.Differs && len(s.ChangedPaths) == 0; isSameSettings && result != Untried {
		if last.IsRunning() {
			next.Trial.Wait = s.Wait
		}
		return
	}
	next.Trial = roles.RingTrial{Run: p.Run, Wait: s.Wait, Observation: roles.Observation{Baseline: s.Failures}}
	if result == Untried { // nothing is known about any path
		return
	}
	isGood := result == Passed || (next.GoodDigest == "" && result == Running)
	if isGood && s.Differs && !s.isRevert() {
		next.GoodDigest = s.Record.Source.Digest
	}
	var paths []string
	for name := range s.ChangedPaths {
		paths = append(paths, newPath(name).id)
	}
	if result != Passed {
		// Another change must not add to the baseline what the last one broke, while other sites wait for that one.
		isRetry := !s.Differs
		replacesNeededTrial := !s.isRevert() && p.hasDependants(s, last.Run)
		if isRetry || replacesNeededTrial {
			next.Trial.Observation.Baseline = last.Observation.Baseline
		}
		if len(last.Paths) == 0 {
			return
		}
		paths = append(paths, last.Paths...)
	}
	slices.Sort(paths)
	paths = slices.Compact(paths)
	if len(paths) <= maxPaths {
		next.Trial.Paths = paths
	}
}

// hasDependants reports whether another site may still depend on the trial that s began in a run.
func (p *planner) hasDependants(s *Site, run roles.FleetRun) bool {
	for i := range p.Sites {
		other := &p.Sites[i]
		staysOutdated := other.isParticipating() && other.Differs && !p.steps[i].Send
		isWaiting := staysOutdated && other.Ring >= s.Ring && other.Record.MatchedRun < run
		mayBeWaiting := other.State == Offline && other.Ring > s.Ring
		if isWaiting || mayBeWaiting {
			return true
		}
	}
	return false
}

// nextOnTrial returns [roles.Fleet.OnTrial] for the sites of a ring. If there are too many, it omits the latest rings.
func (p *planner) nextOnTrial(ring int) map[string]roles.FleetRun {
	runs := map[string]roles.FleetRun{}
	rings := map[string]int{}
	for i := range p.Sites {
		s := &p.Sites[i]
		var run roles.FleetRun
		switch {
		case p.steps[i].Send && (len(s.ChangedPaths) > 0 || s.isUnconfigured()):
			run = p.Run
		case s.State == Offline:
			run = p.onTrial[ring][s.Name]
		case s.State != Excluded && s.trialResult() != Passed:
			run = s.Record.Trial.Run
		}
		if run > 0 && p.hasDependants(s, run) {
			runs[s.Name] = run
			rings[s.Name] = s.Ring
		}
	}
	if len(runs) == 0 {
		return nil
	}
	names := slices.Sorted(maps.Keys(runs))
	slices.SortStableFunc(names, func(a, b string) int { return rings[a] - rings[b] })
	for _, name := range names[min(len(names), maxOnTrial):] {
		delete(runs, name)
	}
	return runs
}

// isHeldByRestartedTrials reports whether new changes keep restarting the trials that s waits for. Each looks like
// progress, but the last one began when every ring should long have passed.
func (p *planner) isHeldByRestartedTrials(s *Site, hold Hold, heldSince time.Time) bool {
	cause := &p.Sites[hold.Site]
	began := time.UnixMilli(int64(cause.Record.Trial.Run))
	// The trials of the rings in between may begin late for a good reason, such as a weekly window.
	hasNewerChange := s.Record.Pending.At.After(heldSince.Add(StallTimeout))
	return hasNewerChange && began.Sub(heldSince) > time.Duration(s.Ring+1)*(cause.Wait+StallTimeout)
}

// deadline returns when a held change has stalled. A site that misses its window or never finishes fails its own
// revision check, so both count as progress.
func (p *planner) deadline(hold Hold, last time.Time) time.Time {
	now := p.Source.At
	cause := &p.Sites[hold.Site]
	expected := now.Add(cause.Wait)
	mayRecover := cause.State == InEffect && cause.Record.Trial.IsRunning() // it may be starting
	isFinal := hold.Evidence == Failed && !mayRecover
	isProgressing := hold.Evidence == Running || hold.Evidence == Postponed
	switch {
	case isFinal && (last.IsZero() || last.After(now)):
		return now
	case isProgressing && last.Before(expected.Add(StallTimeout/2)): // so that few runs write
		return expected.Add(StallTimeout)
	case last.IsZero():
		return now.Add(StallTimeout)
	}
	return last
}
