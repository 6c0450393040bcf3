package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/roles"
)

const (
	// pollInterval is the time between two questions to a site that is changing.
	pollInterval = 3 * time.Second
	// settleTimeout is how long a site may stay less healthy than before once its change is over. Its nodes and pods may
	// still be starting, and a check takes half a minute to recover.
	settleTimeout = 2 * time.Minute
)

// ApplyOptions configure [Plan.Apply].
type ApplyOptions struct {
	// OfflineTimeout is how long a site may not respond during its change, because it may be rebooting.
	OfflineTimeout time.Duration
	// Timeout is how long to wait for a site that responds, but does not finish.
	Timeout time.Duration
	// Soak is the time from the end of a ring's changes to the look at its health that lets the next ring begin. Until
	// they expire, a site's checks may still rest on results from before the change.
	Soak time.Duration
	// Progress is called concurrently, with one line for the user.
	Progress func(format string, args ...any)
}

// Apply carries out a plan that has no invalid site, and updates the statuses. It fails only if it cannot write the
// deny list. If ctx ends, the sites finish the changes that have begun.
//
// A removal must not wait for a ring, so former users lose their access everywhere first.
func (p *Plan) Apply(ctx context.Context, opts ApplyOptions) error {
	if err := p.Directory.Deny(p.Leavers); err != nil {
		return fmt.Errorf("update %s: %w", DenyFile, err)
	}
	p.Leavers = nil
	a := &applier{Plan: p, ApplyOptions: opts}
	ForEach(ctx, p.Sites, func(s *SitePlan) { a.removeFormerUsers(ctx, s) })
	ForEach(ctx, p.UnrecordedTokens(), func(s *SitePlan) { a.recordToken(ctx, s) })
	for rest := p.Sites; len(rest) > 0 && ctx.Err() == nil; {
		size := 1
		for size < len(rest) && rest[size].Ring == rest[0].Ring {
			size++
		}
		ring := rest[:size]
		rest = rest[size:]
		if reason := a.applyRing(ctx, ring, rest); reason != "" && ctx.Err() == nil {
			a.hold(ring, rest, reason)
			break
		}
	}
	return nil
}

type applier struct {
	*Plan
	ApplyOptions
}

func (a *applier) removeFormerUsers(ctx context.Context, s *SitePlan) {
	former := a.formerUsers(s)
	if len(former) == 0 {
		return
	}
	client, hangUp := a.Dialer.Dial(s.Name)
	defer hangUp()
	for _, u := range former {
		if _, err := call(ctx, client, api.RemoveUser, u.ID); err != nil {
			a.Progress("%s: cannot remove %s: %s", s.Name, Shorten(u.Name), Shorten(err.Error()))
			continue
		}
		a.Progress("%s: removed %s.", s.Name, Shorten(u.Name))
		s.users = slices.DeleteFunc(s.users, func(other api.User) bool { return other.ID == u.ID })
	}
}

// recordToken encrypts the site's token to its present admins, and asks the site for it if necessary.
func (a *applier) recordToken(ctx context.Context, s *SitePlan) {
	own, err := a.Directory.recordedToken(s.Name)
	if err == nil {
		err = a.Directory.saveToken(s.desired, own)
	} else if s.Status != StatusUnreached {
		_, err = a.Directory.FetchToken(ctx, a.Dialer, s.desired)
	}
	if err != nil {
		a.Progress("%s: cannot record the token: %s", s.Name, Shorten(err.Error()))
	}
}

// applyRing changes the sites of a ring at once, and waits for them. It returns why the later sites must wait, or "" if
// the ring has passed.
func (a *applier) applyRing(ctx context.Context, ring, later []*SitePlan) (reason string) {
	var stopped atomic.Bool // no further change begins
	stopped.Store(slices.ContainsFunc(with(ring, StatusFailed), func(s *SitePlan) bool { return !s.isDue }))
	ForEach(ctx, ring, func(s *SitePlan) {
		switch {
		case s.isDue && !stopped.Load():
			a.change(ctx, s)
		case s.Status == StatusProgressing:
			a.watch(ctx, s, 0)
		default:
			return
		}
		if s.Status == StatusFailed || s.Status == StatusWorse {
			stopped.Store(true)
		}
	})
	isAwaited := slices.ContainsFunc(later, func(s *SitePlan) bool { return s.isDue })
	if isAwaited && !stopped.Load() {
		a.soak(ctx, ring)
	}
	if blockers := with(ring, StatusFailed, StatusWorse, StatusProgressing); len(blockers) > 0 {
		return fmt.Sprintf("%s has the status %s", blockers[0].Name, blockers[0].Status)
	}
	finished := with(ring, StatusDone)
	if !slices.ContainsFunc(later, (*SitePlan).changesRelease) { // an override hides only how the release does
		finished = with(ring, StatusDone, StatusOverridden)
	}
	if len(finished) == 0 {
		return "none of its sites has finished"
	}
	return ""
}

// soak waits for [ApplyOptions.Soak], and then checks the sites again that have finished in this run.
func (a *applier) soak(ctx context.Context, ring []*SitePlan) {
	finished := slices.DeleteFunc(with(ring, StatusDone, StatusOverridden), func(s *SitePlan) bool { return !s.wasWatched })
	if len(finished) == 0 || a.Soak <= 0 {
		return
	}
	a.Progress("Checking ring %s again in %s.", ring[0].Ring, a.Soak)
	if process.Sleep(ctx, a.Soak) != nil {
		return
	}
	ForEach(ctx, finished, func(s *SitePlan) {
		revision := revisionNumber(s.current)
		client, hangUp := a.Dialer.Dial(s.Name)
		status, _, err := a.poll(ctx, client, s, revision)
		hangUp()
		if err != nil || status != s.Status {
			a.watch(ctx, s, revision)
		}
	})
}

func (s *SitePlan) changesRelease() bool {
	return slices.ContainsFunc(s.Changes, func(c Change) bool { return c.Path == pathRelease })
}

// hold explains to the sites that still differ why ring has not passed.
func (a *applier) hold(ring, later []*SitePlan, reason string) {
	for _, s := range slices.Concat(ring, later) {
		if s.Status != StatusDiffers || !s.isDue {
			continue
		}
		s.Reason = fmt.Sprintf("It waits for ring %s: %s.", cmp.Or(ring[0].Ring, "(none)"), reason)
		for _, worse := range with(ring, StatusWorse) {
			worse.holdsRing = true
		}
	}
}

// change gives a site its text, and waits for the result.
func (a *applier) change(ctx context.Context, s *SitePlan) {
	s.isDue = false
	plan, wasSent, err := a.send(ctx, s)
	switch {
	case err == nil && plan.ID != "":
		s.Changed = true
		if err := plan.CheckEffect(); err != nil { // it stays visible as drift
			a.Progress("%s: %s", s.Name, Shorten(err.Error()))
		}
		a.watch(ctx, s, revisionNumber(s.current)+1)
	case wasSent && isRejection(err):
		a.finish(s, StatusFailed, err.Error())
	case wasSent && !errors.Is(err, api.ErrNoAgent): // the change may have been committed, and have cut the connection
		a.watch(ctx, s, 0)
	default:
		a.finish(s, StatusUnreached, err.Error())
	}
}

// send asks for the site's health first. That also shows whether the site has gone offline since the preview, which is
// no fault of the change.
func (a *applier) send(ctx context.Context, s *SitePlan) (_ api.ConfigurationPlan, wasSent bool, _ error) {
	client, hangUp := a.Dialer.Dial(s.Name)
	defer hangUp()
	summary, err := call(ctx, client, api.GetSummary, nil)
	if err != nil {
		return api.ConfigurationPlan{}, false, err
	}
	before := healthOf(bounded(summary))
	if isRepeat := s.Status != StatusDiffers; isRepeat && s.current.Revision != nil {
		before = healthBefore(*s.current.Revision)
	}
	plan, err := call(ctx, client, api.ChangeConfig, api.ConfigurationRequest{
		Action: api.ConfigurationApply, Text: s.desired.Text, Now: a.Now,
		ExpectedID: new(s.current.ID()), HealthBefore: before.encode(),
		Fleet: &roles.Fleet{Serial: s.current.Fleet.Serial + 1, Source: roles.Source{Digest: s.desired.Digest}},
	})
	return plan, true, err
}

func revisionNumber(c api.Configuration) uint64 {
	if c.Revision == nil {
		return 0
	}
	return c.Revision.Number
}

func (a *applier) finish(s *SitePlan, status Status, reason string) {
	s.Status, s.Reason = status, Shorten(reason)
	a.Progress("%s: %s. %s", s.Name, s.Status, s.Reason)
}

// watch waits until a site has at least the given revision, and has come to rest with it.
func (a *applier) watch(ctx context.Context, s *SitePlan, revision uint64) {
	s.wasWatched = true
	a.finish(s, StatusProgressing, "")
	client, hangUp := a.Dialer.Dial(s.Name)
	defer func() { hangUp() }()
	began, respondedAt, movedAt := time.Now(), time.Now(), time.Now()
	for process.Sleep(ctx, pollInterval) == nil {
		status, reason, err := a.poll(ctx, client, s, revision)
		if err != nil { // after a reboot, the old connection would take long to fail
			hangUp()
			client, hangUp = a.Dialer.Dial(s.Name)
			status, reason = StatusProgressing, "The site does not respond. It may be rebooting."
		} else {
			respondedAt = time.Now()
		}
		if status == StatusProgressing {
			movedAt = time.Now()
		}
		isSettling := status == StatusWorse && time.Since(movedAt) < settleTimeout
		switch {
		case ctx.Err() != nil:
			return
		case err != nil && time.Since(respondedAt) >= a.OfflineTimeout:
			a.finish(s, StatusFailed, fmt.Sprintf("It vanished during its change, and has not responded for %s: %v",
				a.OfflineTimeout, err))
			return
		case status != StatusProgressing && !isSettling:
			a.finish(s, status, reason)
			return
		case err == nil && !isSettling && time.Since(began) >= a.Timeout:
			a.finish(s, StatusProgressing, fmt.Sprintf("It has not finished within %s. %s", a.Timeout, reason))
			return
		case reason != s.Reason:
			a.finish(s, StatusProgressing, reason)
		}
	}
}

// poll returns the status of a site that is changing.
func (a *applier) poll(ctx context.Context, client *api.Client, s *SitePlan, revision uint64) (Status, string, error) {
	current, err := call(ctx, client, api.GetConfig, nil)
	if err != nil {
		return "", "", err
	}
	if revisionNumber(current) < revision || current.State == api.ConfigurationProgressing { // this master may lag behind
		return StatusProgressing, Shorten(current.Conditions.Paragraph()), nil
	}
	// Only a preview shows whether the revision has this text: the request may have been lost, or been superseded.
	latest := &SitePlan{desired: s.desired}
	if err := a.preview(ctx, client, latest); err != nil {
		return "", "", err
	}
	s.current, s.Drift, s.users = latest.current, latest.Drift, latest.users
	switch latest.Status {
	case StatusDiffers:
		return StatusDiffers, "The request was lost, or somebody else has changed the site since.", nil
	case StatusInvalid:
		return StatusFailed, latest.Reason, nil
	}
	return latest.Status, latest.Reason, nil
}
