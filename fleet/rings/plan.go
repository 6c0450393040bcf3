package rings

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/muster-edge/muster/roles"
)

// releasePath is never compared by path: one release says nothing about another.
const releasePath = "upgrade.release"

// Input is the whole fleet, whichever sites are selected.
type Input struct {
	Sites []Site
	// Source is the checkout, without a digest. Its time is the current time.
	Source roles.Source
	// Run is from [NewRun].
	Run roles.FleetRun
	// SkipWait lets a site pass as soon as its change is in effect.
	SkipWait bool
}

// Step is the decision for one site.
type Step struct {
	// Send is set if the site gets its files now. BypassesRings is set if no failure elsewhere stops that.
	Send, BypassesRings bool
	// Hold is why a site that is due must wait, or zero.
	Hold Hold
	// Record is stored with the files, or else on its own. It is nil if it stays as it is. The sites that get no files
	// must store theirs first, because those records name the sites that are about to change.
	Record *roles.Fleet
}

// Hold names the site, by its index in [Input.Sites], whose evidence about a path keeps another one waiting.
type Hold struct {
	Site     int
	Path     string
	Evidence Evidence
}

// IsZero reports whether nothing is held.
func (h Hold) IsZero() bool { return h.Evidence == None }

func (h Hold) blocks() bool { return !h.IsZero() && h.Evidence != Passed }

func prevailing(a, b Hold) Hold {
	if b.Evidence > a.Evidence {
		return b
	}
	return a
}

// maxClockSkew limits how far another admin's clock, or a lying site, can advance a run.
const maxClockSkew = 24 * time.Hour

// NewRun returns a run that is later than those that the sites know.
func NewRun(now time.Time, sites []Site) roles.FleetRun {
	run := roles.FleetRun(now.UnixMilli())
	limit := roles.FleetRun(now.Add(maxClockSkew).UnixMilli())
	for _, s := range sites {
		if last := max(s.Record.Trial.Run, s.Record.MatchedRun); last < limit {
			run = max(run, last+1)
		}
	}
	return run
}

type planner struct {
	Input
	steps    []Step
	lastRing int
	onTrial  []map[string]roles.FleetRun // by ring; see reportedTrials
}

// Plan returns a step for each site, in the same order. Call it again once the sites have finished those steps.
func Plan(in Input) []Step {
	p := &planner{Input: in, steps: make([]Step, len(in.Sites))}
	var due []int
	for i, s := range in.Sites {
		p.lastRing = max(p.lastRing, s.Ring)
		if s.IsDue {
			due = append(due, i)
		}
	}
	for ring := range p.lastRing + 1 {
		p.onTrial = append(p.onTrial, p.reportedTrials(ring))
	}
	// The healthiest site goes first, because it has the most checks that can fail.
	slices.SortStableFunc(due, func(i, j int) int {
		a := &in.Sites[i]
		b := &in.Sites[j]
		return cmp.Or(a.Ring-b.Ring, len(a.Failures)-len(b.Failures))
	})
	for _, i := range due {
		p.steps[i] = p.decide(&in.Sites[i])
	}
	p.planRecords()
	return p.steps
}

// reportedTrials merges [roles.Fleet.OnTrial] of the sites up to a ring. Those behind it must not be able to hold it.
func (p *planner) reportedTrials(ring int) map[string]roles.FleetRun {
	runs := map[string]roles.FleetRun{}
	for _, s := range p.Sites {
		if s.State != Excluded && s.Ring <= ring {
			for name, run := range s.Record.OnTrial {
				runs[name] = max(runs[name], min(run, p.Run))
			}
		}
	}
	return runs
}

func (p *planner) decide(s *Site) Step {
	hasNothingToTest := len(s.ChangedPaths) == 0 || s.IsRevocation
	if s.isUnconfigured() || s.isRevert() || hasNothingToTest {
		return Step{Send: true, BypassesRings: true}
	}
	var hold Hold
	for _, name := range slices.Sorted(maps.Keys(s.ChangedPaths)) {
		hold = prevailing(hold, p.holdAt(s, newPath(name)))
	}
	if cause := p.steps[hold.Site].Hold; hold.Evidence == Untried && !cause.IsZero() {
		hold = cause // that site is held too, so name the root cause
	}
	return Step{Send: hold.IsZero(), Hold: hold}
}

// tally is the evidence of some sites of one ring.
type tally struct {
	Hold           // with the highest evidence
	hasPassed bool // at one site or more
}

func (t *tally) add(h Hold) {
	t.Hold = prevailing(t.Hold, h)
	t.hasPassed = t.hasPassed || h.Evidence == Passed
}

// holdAt returns why s must not get its value at a path yet, or zero.
func (p *planner) holdAt(s *Site, at path) Hold {
	byValue, byPath, isShared := p.tallyRings(s, at)
	peers := byPath
	if isShared {
		peers = byValue
	}
	isTested := false
	for ring := range s.Ring {
		// A list may differ between the rings, and yet have the same new item in all.
		if evidence := cmp.Or(byValue[ring], byPath[ring]); evidence.blocks() {
			return evidence.Hold
		}
		isTested = isTested || peers[ring].hasPassed
	}
	own := peers[s.Ring]
	isFirstOfSeveral := s.Ring == 0 && p.lastRing > 0
	needsCanary := !isTested && !own.hasPassed && !isFirstOfSeveral
	hasCanary := own.Evidence > Untried // otherwise s becomes the canary
	if own.Evidence == Failed || (needsCanary && hasCanary) {
		return own.Hold
	}
	return Hold{}
}

// tallyRings returns the evidence of the other sites that are to have the value of s at a path, and of those
// that change the path in the same way: by setting it, or by removing it. isShared is false for a value of s alone.
func (p *planner) tallyRings(s *Site, at path) (byValue, byPath []tally, isShared bool) {
	byValue = make([]tally, p.lastRing+1)
	byPath = make([]tally, p.lastRing+1)
	want, isSet := s.Values[at.name]
	isShared = isSet && at.name == releasePath
	for i := range p.Sites {
		other := &p.Sites[i]
		value, hasValue := other.Values[at.name]
		if other == s || other.State == Excluded || hasValue != isSet {
			continue
		}
		evidence, isChanging := p.evidence(i, at, s)
		if isSet && value == want {
			byValue[other.Ring].add(Hold{i, at.name, evidence})
			isShared = true
		}
		// An older trial of the path cannot pass for this change, but holds it until that trial has passed.
		isUnsettled := evidence == Postponed || evidence == Running || evidence == Failed
		isEarlierTrial := other.Ring < s.Ring && slices.Contains(other.Record.Trial.Paths, at.id)
		if isChanging || (isEarlierTrial && isUnsettled) {
			byPath[other.Ring].add(Hold{i, at.name, evidence})
		}
	}
	return byValue, byPath, isShared
}

// evidence returns what a site says about its own value at a path, and whether that has changed since the waiting site
// last matched its files.
func (p *planner) evidence(site int, at path, waiting *Site) (_ Evidence, isChanging bool) {
	since := waiting.Record.MatchedRun
	s := &p.Sites[site]
	isOutdated := s.ChangedPaths[at.name]
	isRecent := s.Record.Trial.Run > since && s.trialCovers(at)
	isUndone := s.State == Edited && isOutdated && isRecent
	switch {
	case s.State == Offline && p.onTrial[waiting.Ring][s.Name] > since:
		return OfflineSince, true
	case s.State == Offline:
		return OfflineBefore, isOutdated
	case p.steps[site].Send && (isOutdated || s.isUnconfigured()):
		return Running, true
	case isUndone:
		return Failed, true
	case isOutdated, s.State == Edited:
		return Untried, isOutdated || isRecent || s.IsNewer
	case !s.trialCovers(at):
		return Passed, false
	case p.SkipWait && s.State == InEffect && s.trialResult() == Running:
		return Passed, isRecent
	}
	return s.trialResult(), isRecent
}
