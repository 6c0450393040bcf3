package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/util/duration"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/fleet/rings"
	"github.com/muster-edge/muster/roles"
)

// RingLabel is the label that orders the sites.
const RingLabel = "ring"

// Plan compares sites with the directory, and makes them match it. What one run must tell the next is kept at the
// sites; see [roles.Fleet].
type Plan struct {
	Directory *Directory
	Checkout  Checkout
	Dialer    Dialer
	// IsBehind is the result of [Directory.IsBehind]. Such a run only withdraws access.
	IsBehind bool
	// Selected are the sites to change. The trials of the others still count, unless they are Skipped.
	Selected, Skipped []api.Site
	// Now overrides the sites' windows and pauses. Retry repeats a revision, or its wait, where it has failed.
	Now, Retry bool
	// Force applies uncommitted edits, or a checkout that lacks a site's commit. Overwrite reverses changes by hand.
	Force, Overwrite bool
	// SkipWait is [rings.Input.SkipWait].
	SkipWait bool

	// Sites are the selected sites, in the order of their rings.
	Sites []*SitePlan

	all  []*SitePlan // in the order of their rings
	past history
	// confirmedPins is the content of [confirmedPinsFile] once this plan is confirmed.
	confirmedPins map[string][]string
	run           roles.FleetRun
}

// Compare asks each site for its state, and changes nothing. stored is [Directory.Stored] for the whole fleet, and rows
// has the state of each of its sites. Nothing is decrypted, because nobody may have reviewed the pins yet.
func (p *Plan) Compare(ctx context.Context, stored []Desired, rows []Row) error {
	p.past = history{p.Directory, map[string]*Directory{}}
	var asked []*SitePlan
	for i, row := range rows {
		isNamed := func(site api.Site) bool { return site.Name == row.Name }
		s := &SitePlan{
			Name: row.Name, Ring: row.Labels[RingLabel], desired: stored[i], values: stored[i].Values(),
			isSelected: slices.ContainsFunc(p.Selected, isNamed), isSkipped: slices.ContainsFunc(p.Skipped, isNamed),
			absence: fmt.Errorf("%s: %s", row.State, row.Reason), hasNewToken: row.HasNewToken,
		}
		switch {
		case stored[i].Site.ID == "": // not accepted
		case row.State == StateConflict:
			// Anybody with a site's token can cause a conflict, such as an admin who is leaving. It must not prevent a
			// removal, which sends no secret.
			asked = append(asked, s)
		case row.IsUp(), row.State == StateError: // after an error, other requests may still work
			s.absence = nil
			asked = append(asked, s)
		}
		p.all = append(p.all, s)
	}
	slices.SortStableFunc(p.all, func(a, b *SitePlan) int { return compareRings(a.Ring, b.Ring) })
	p.Sites = filter(p.all, func(s *SitePlan) bool { return s.isSelected })
	p.read(ctx, asked)
	p.previewTexts(ctx, filter(p.all, p.needsText))
	p.estimateUnreached(ctx)
	p.decide()
	return ctx.Err()
}

func filter(sites []*SitePlan, keep func(*SitePlan) bool) []*SitePlan {
	return slices.DeleteFunc(slices.Clone(sites), func(s *SitePlan) bool { return !keep(s) })
}

func (s *SitePlan) takesPart() bool { return s.absence == nil && !s.isSkipped }

// ask calls the sites. One that fails is unreached for the rest of the run.
func (p *Plan) ask(ctx context.Context, sites []*SitePlan, do func(context.Context, *api.Client, *SitePlan) error) {
	forEach(ctx, maxParallelChecks, sites, func(s *SitePlan) {
		client, hangUp := p.Dialer.Dial(s.Name)
		defer hangUp()
		if err := do(ctx, client, s); ctx.Err() == nil {
			s.absence = cmp.Or(s.absence, err)
		}
	})
}

func (p *Plan) read(ctx context.Context, sites []*SitePlan) {
	p.ask(ctx, sites, func(ctx context.Context, client *api.Client, s *SitePlan) error { return s.read(ctx, client) })
}

// compareRings orders numbers by value, then other names alphabetically, and then the sites without a ring.
func compareRings(a, b string) int {
	rank := func(ring string) (class, number int) {
		if n, err := strconv.Atoi(ring); err == nil {
			return 0, n
		}
		if ring != "" {
			return 1, 0
		}
		return 2, 0
	}
	classA, numberA := rank(a)
	classB, numberB := rank(b)
	return cmp.Or(cmp.Compare(classA, classB), cmp.Compare(numberA, numberB), cmp.Compare(a, b))
}

// isAhead reports whether a site says that it has seen a commit that the checkout lacks.
func (p *Plan) isAhead(s *SitePlan) bool {
	_, isAhead := rings.Newer(s.current.Fleet, p.Checkout.ancestors)
	return isAhead
}

// isNewer reports whether a site is ahead, and the user has not overridden that. Somebody who forces uncommitted edits
// has not asked to go back as well.
func (p *Plan) isNewer(s *SitePlan) bool {
	isForcedBack := p.Force && len(p.Checkout.Uncommitted) == 0
	return p.isAhead(s) && !isForcedBack
}

// ForcedWarning describes what [Plan.Force] overrides of an old checkout, or returns "".
func (p *Plan) ForcedWarning() string {
	ahead := filter(p.Sites, func(s *SitePlan) bool { return s.takesPart() && p.isAhead(s) && !p.isNewer(s) })
	if len(ahead) == 0 {
		return ""
	}
	source, _ := rings.Newer(ahead[0].current.Fleet, p.Checkout.ancestors)
	return fmt.Sprintf("--force discards %s at: %s.", Shorten(api.DescribeSource(source)), Names(ahead))
}

func (p *Plan) needsText(s *SitePlan) bool {
	if !s.takesPart() || p.isNewer(s) {
		return false
	}
	hasFailed := s.state() == rings.Halted || s.current.Fleet.Trial.HasFailed()
	isHurried := p.Now && s.state() == rings.Deferred
	isRetried := p.Retry && hasFailed
	return s.differs() || isHurried || isRetried
}

// estimateUnreached finds in Git which paths change for the sites that cannot say, since the commits of those that can.
func (p *Plan) estimateUnreached(ctx context.Context) {
	commits := map[string]bool{}
	for _, s := range filter(p.Sites, (*SitePlan).isCompared) {
		commits[s.current.Fleet.Source.Commit] = true
	}
	for _, s := range filter(p.all, func(s *SitePlan) bool { return s.absence != nil }) {
		s.comparison.changedPaths = map[string]bool{}
		for commit := range commits {
			if before, isKnown := p.past.storedAt(ctx, commit, s.desired.Site); isKnown {
				maps.Copy(s.comparison.changedPaths, changedPaths(before.Values(), s.values))
			}
		}
	}
}

// decide sets each site's next step and its status, from what the sites have last reported.
func (p *Plan) decide() {
	for _, s := range p.all {
		s.holdsOthers = false
		s.setStatus(p.statusOf(s))
	}
	if p.IsBehind {
		return
	}
	now := time.Now().UTC()
	in := rings.Input{
		Sites: p.ringSites(), SkipWait: p.SkipWait,
		Source: roles.Source{Commit: p.Checkout.Commit, IsUncommitted: len(p.Checkout.Uncommitted) > 0, At: now},
	}
	p.run = cmp.Or(p.run, rings.NewRun(now, in.Sites))
	in.Run = p.run
	for i, step := range rings.Plan(in) {
		p.all[i].step = step
		if !step.Hold.IsZero() {
			p.all[step.Hold.Site].holdsOthers = true
		}
	}
	for _, s := range p.all {
		if !s.step.Hold.IsZero() {
			s.setStatus(StatusWaiting, p.explainHold(s))
		} else if s.holdsOthers {
			s.setStatus(p.statusOf(s))
		}
		if isHeld := s.Status == StatusWaiting || s.Status == StatusEdited; isHeld && s.comparison.revokesKeys {
			s.setStatus(s.Status, "It still trusts a removed signing key. "+s.Reason)
		}
	}
}

func (s *SitePlan) setStatus(status Status, reason string) {
	s.Status = status
	s.Reason = Shorten(strings.TrimSpace(reason))
}

// statusOf returns a site's status, apart from the rings.
func (p *Plan) statusOf(s *SitePlan) (_ Status, reason string) {
	switch refusal := s.comparison.refusal; {
	case s.isSkipped:
		return StatusSkipped, ""
	case s.hasVanished:
		return StatusFailed, "It vanished during its change: " + s.absence.Error()
	case s.absence != nil:
		return StatusUnreached, s.absence.Error()
	case p.isNewer(s):
		source, _ := rings.Newer(s.current.Fleet, p.Checkout.ancestors)
		return StatusNewer, p.Checkout.explainNewer(source)
	case refusal != nil:
		return StatusInvalid, refusal.Error()
	case !s.differs():
		return s.progress()
	case s.problem != nil:
		return StatusDiffers, s.problem.Error()
	case s.wasSent, !s.isCompared():
		return StatusDiffers, "The request was lost, or somebody else has changed the site since the preview."
	}
	effects := cmp.Or(strings.Join(s.comparison.plan.Effects(), "; "), "no setting changes")
	if doubt := s.comparison.doubt; doubt != nil {
		effects = "The effect is unknown without its secrets. With stand-ins, it says: " + doubt.Error()
	}
	switch edit := p.overwrittenEdit(s); {
	case edit == "":
		return StatusDiffers, effects
	case p.Overwrite:
		return StatusDiffers, "It loses " + edit + "; " + effects
	default:
		return StatusEdited, "It has " + edit + ". Put that into the files, or pass --overwrite."
	}
}

// overwrittenEdit describes the change by hand that the site's files would reverse, with its author, or returns "".
func (p *Plan) overwrittenEdit(s *SitePlan) string {
	switch source := s.current.Source(); {
	case len(s.comparison.plan.Overwrites) > 0:
		return "the override of " + s.comparison.plan.Overwrites[0].String()
	case len(s.comparison.changedPaths) == 0:
	case s.current.IsHandApplied():
		return api.DescribeRevision(*s.current.Revision)
	case source.IsUncommitted && !p.Force:
		return api.DescribeSource(source)
	}
	return ""
}

func (p *Plan) ringSites() (all []rings.Site) {
	ring := 0
	for i, s := range p.all {
		if i > 0 && s.Ring != p.all[i-1].Ring {
			ring++
		}
		site := rings.Site{
			Name: s.Name, Ring: ring, Digest: s.desired.Digest, Values: s.values, Wait: s.ringWait(),
			State: s.state(), Record: s.current.Fleet, Differs: s.differs(), IsSelected: s.isSelected,
			Failures: s.summary.Health.Failures(), HasRegressed: len(s.regressions()) > 0,
		}
		if site.Differs {
			site.ChangedPaths = s.comparison.changedPaths
			site.IsRevocation = s.comparison.revokesKeys && len(site.ChangedPaths) == 1
		}
		switch {
		case s.isSkipped, s.desired.Site.ID == "", s.Status == StatusBehind:
			site.State = rings.Excluded
		case s.absence != nil:
			site.State = rings.Offline
		case s.Status == StatusNewer:
			site.State = rings.Edited
			site.IsNewer = true
		case site.Differs && !s.isCompared(): // it has changed during this run, so its values are unknown
			site.State = rings.Edited
		case s.isSelected && s.isCompared() && !s.wasSent:
			site.IsDue = s.Status != StatusEdited && s.Status != StatusInvalid && p.needsText(s)
		}
		all = append(all, site)
	}
	return all
}

var holdCauses = map[rings.Evidence]string{
	rings.OfflineBefore: "is not reached", rings.Untried: "has not tried it", rings.Postponed: "waits for its window",
	rings.Running: "tries it first", rings.Degraded: "is worse with it", rings.Failed: "has failed with it, or undone it",
	rings.OfflineSince: "has not responded since its change",
}

func (p *Plan) explainHold(s *SitePlan) string {
	hold := s.step.Hold
	other := p.all[hold.Site]
	cause := holdCauses[hold.Evidence]
	if hold.Evidence == rings.Running && other.values[hold.Path] != s.values[hold.Path] {
		cause = "tries its own value first"
	}
	text := fmt.Sprintf("%s: %s %s", hold.Path, other.Name, cause)
	rest := other.current.Fleet.Trial.Remaining()
	if other.step.Send {
		rest = other.ringWait()
	}
	switch {
	case hold.Evidence == rings.OfflineBefore, hold.Evidence == rings.Untried, hold.Evidence == rings.OfflineSince:
		return text + ". To go on without it, pass --skip " + other.Name + "."
	case hold.Evidence == rings.Running && rest > 0 && !p.SkipWait:
		text += ", for " + duration.HumanDuration(rest) + ", unless you pass --skip-wait"
	}
	if effects := s.comparison.plan.Effects(); hold.Evidence <= rings.Running && len(effects) > 0 {
		text += ". Then " + strings.Join(effects, "; ")
	}
	return strings.TrimSuffix(text, ".") + "."
}

// HasChanges reports whether [Plan.Apply] may change a site's settings, or send a secret.
func (p *Plan) HasChanges() bool {
	return slices.ContainsFunc(p.Sites, func(s *SitePlan) bool {
		isDue := s.step.Send || !s.step.Hold.IsZero() || s.awaitsSecrets()
		return (isDue && !p.IsBehind) || p.losesAccess(s)
	})
}

// UnrecordedTokens returns the sites whose current token the directory lacks, or has encrypted to other admins.
func (p *Plan) UnrecordedTokens() []*SitePlan {
	return filter(p.Sites, func(s *SitePlan) bool {
		isRecordable := hasSiteFile(s.desired.Site) && len(s.desired.Admins()) > 0 && !p.isNewer(s)
		return isRecordable && (s.hasNewToken || !p.Directory.hasToken(s.desired))
	})
}

// With returns the selected sites that have one of the statuses.
func (p *Plan) With(statuses ...Status) []*SitePlan { return with(p.Sites, statuses...) }

func with(sites []*SitePlan, statuses ...Status) []*SitePlan {
	return filter(sites, func(s *SitePlan) bool { return slices.Contains(statuses, s.Status) })
}

// Refusal returns why some or all of the selected sites cannot get their files, as an [api.ExitError], or nil.
func (p *Plan) Refusal() error {
	switch {
	case p.IsBehind:
		return exit(api.ExitRefused, "this checkout is behind its upstream, so no site gets its files. Run `git pull`")
	case len(p.With(StatusInvalid)) > 0:
		return exit(api.ExitUsage, "these sites refuse their files: "+Names(p.With(StatusInvalid))+
			". Correct the files. If a site's version is too old for them, upgrade it first")
	case len(p.With(StatusNewer)) > 0:
		return exit(api.ExitRefused, "these sites name a commit that this checkout lacks: "+Names(p.With(StatusNewer))+
			". If it was squashed, pass --force from a clean checkout. If nobody knows it, the site may be compromised")
	}
	return nil
}

func exit(code int, message string) error {
	return &api.ExitError{Code: code, Err: errors.New(message)}
}

// Result returns nil if the selected sites match the directory, and otherwise an [api.ExitError]. A site that has become
// worse since an earlier run is a failure only if it holds others, because the cause may be any fault in the months since.
func (p *Plan) Result() error {
	isBlamed := func(s *SitePlan) bool { return s.wasWatched || s.holdsOthers }
	isUnfinished := func(s *SitePlan) bool {
		return s.problem != nil || !slices.Contains([]Status{StatusDone, StatusWorse, StatusSkipped}, s.Status)
	}
	switch {
	case p.IsBehind:
		return p.Refusal()
	case len(p.With(StatusFailed)) > 0, slices.ContainsFunc(with(p.all, StatusFailed, StatusWorse), isBlamed):
		return exit(api.ExitFailed, "a change has failed, and later rings do not get it. Revert or correct the files. "+
			"If they are not the cause, use --retry or --skip")
	case p.Refusal() != nil:
		return p.Refusal()
	case len(p.With(StatusEdited)) > 0:
		return exit(api.ExitRefused, "these sites keep their changes by hand: "+Names(p.With(StatusEdited)))
	case p.HasChanges(), slices.ContainsFunc(p.Sites, isUnfinished):
		return exit(api.ExitTimeout, "work remains. Repeat the command later")
	}
	return nil
}
