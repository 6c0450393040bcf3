package fleet

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"k8s.io/apimachinery/pkg/util/duration"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/fleet/rings"
	"github.com/muster-edge/muster/internal/process"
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
	// IsConfirmed means that the user has accepted the preview; see [Plan.NeedsConfirmation]. Otherwise the files are not
	// decrypted or sent, and no token or recovery key is recorded.
	IsConfirmed bool
	// OfflineTimeout is how long a site may not respond during its change, because it may be rebooting.
	OfflineTimeout time.Duration
	// Timeout is how long to wait for a site that responds, but does not finish. A longer wait of a ring is left to a
	// later run.
	Timeout time.Duration
	// Progress is called concurrently, with one line for the user.
	Progress func(format string, args ...any)
}

// Apply removes the former users, and then changes the sites as far as the rings allow, unless [Plan.IsBehind] is set.
// It fails only if it cannot render the files. If ctx ends, the sites finish the changes that have begun.
func (p *Plan) Apply(ctx context.Context, opts ApplyOptions) error {
	a := &applier{Plan: p, ApplyOptions: opts}
	a.withdrawAccess(ctx)
	if p.IsBehind {
		return nil
	}
	if opts.IsConfirmed {
		if err := p.decrypt(ctx); err != nil && ctx.Err() == nil {
			return err
		}
		ForEach(ctx, p.UnrecordedTokens(), func(s *SitePlan) { a.recordToken(ctx, s) })
		ForEach(ctx, p.Sites, func(s *SitePlan) { a.saveRecoveryKeys(ctx, s) })
	}
	defer a.dropFormerAddresses()
	for {
		if p.HasChanges() { // the evidence is from before a prompt, or before the last round
			p.read(ctx, filter(p.all, (*SitePlan).takesPart))
		}
		p.decide()
		if ctx.Err() != nil {
			return nil
		}
		if hasProgressed := a.round(ctx); !hasProgressed {
			return nil
		}
	}
}

type applier struct {
	*Plan
	ApplyOptions
}

// recordToken encrypts the site's token to its present admins, and asks the site for it if necessary.
func (a *applier) recordToken(ctx context.Context, s *SitePlan) {
	own, err := a.Directory.recordedToken(s.Name)
	if err == nil && !s.hasNewToken {
		err = a.Directory.saveToken(s.desired, own)
	} else if s.takesPart() {
		_, err = a.Directory.FetchToken(ctx, a.Dialer, s.desired)
		s.hasNewToken = s.hasNewToken && err != nil
	}
	if err != nil {
		a.Progress("%s: cannot record the token: %s", s.Name, Shorten(err.Error()))
	}
}

func (a *applier) saveRecoveryKeys(ctx context.Context, s *SitePlan) {
	var sites Dialer
	if s.takesPart() && !a.isNewer(s) {
		sites = a.Dialer
	}
	changed, err := a.Directory.SaveRecoveryKeys(ctx, sites, s.desired)
	s.savedRecoveryKeys = changed
	if err != nil {
		a.Progress("%s: cannot save a recovery key: %s", s.Name, Shorten(err.Error()))
	}
}

// SavedRecoveryKeys reports whether [Plan.Apply] has written a recovery key to the directory.
func (p *Plan) SavedRecoveryKeys() bool {
	return slices.ContainsFunc(p.Sites, func(s *SitePlan) bool { return s.savedRecoveryKeys })
}

// round carries out the planned steps, or else waits for the trials that hold others. It reports whether it has done
// either. Each happens at most once per site, so the rounds end.
func (a *applier) round(ctx context.Context) bool {
	needsRecord := func(s *SitePlan) bool { return s.step.Record != nil && !s.step.Send && s.summary.Quorum }
	a.ask(ctx, filter(a.all, needsRecord), a.storeRecord)

	changing := filter(a.Sites, func(s *SitePlan) bool {
		isLeftFromEarlierRun := s.Status == StatusProgressing && !s.wasWatched
		return s.step.Send || isLeftFromEarlierRun
	})
	var hasFailed atomic.Bool // the planner must see that before a further change begins
	ForEach(ctx, changing, func(s *SitePlan) {
		switch {
		case !s.step.Send:
			a.watch(ctx, s, 0)
		case s.step.BypassesRings, !hasFailed.Load():
			a.change(ctx, s)
		}
		if s.Status == StatusFailed || s.Status == StatusWorse {
			hasFailed.Store(true)
		}
	})
	if len(changing) > 0 {
		return true
	}
	blocking := a.blockingTrials()
	ForEach(ctx, blocking, func(s *SitePlan) {
		s.waitsForTrial = true
		rest := duration.HumanDuration(s.current.Fleet.Trial.Remaining())
		a.Progress("%s: watching its checks for %s (%s).", s.Name, rest, pathRingWait)
		a.watch(ctx, s, 0)
	})
	return len(blocking) > 0
}

func (a *applier) storeRecord(ctx context.Context, client *api.Client, s *SitePlan) error {
	if _, s.problem = call(ctx, client, api.SetFleet, *s.step.Record); s.problem != nil {
		a.Progress("%s: cannot record this run: %s", s.Name, Shorten(s.problem.Error()))
	}
	return s.read(ctx, client)
}

// blockingTrials returns the sites of the rings that hold others, if their waits end within the timeout.
func (a *applier) blockingTrials() []*SitePlan {
	isHolding := map[string]bool{}
	for _, s := range a.Sites {
		if hold := s.step.Hold; hold.Evidence == rings.Running {
			isHolding[a.all[hold.Site].Ring] = true
		}
	}
	return filter(a.all, func(s *SitePlan) bool {
		trial := s.current.Fleet.Trial
		isOnTrial := s.takesPart() && s.isOnTrial()
		endsSoon := !a.SkipWait && !s.waitsForTrial && trial.Remaining() <= a.Timeout
		return isHolding[s.Ring] && isOnTrial && endsSoon
	})
}

// change gives a site its files, and waits for the result.
func (a *applier) change(ctx context.Context, s *SitePlan) {
	s.wasSent = true
	s.problem = nil
	client, hangUp := a.Dialer.Dial(s.Name)
	err := a.send(ctx, client, s)
	hangUp()
	switch _, isAnswered := errors.AsType[*api.ExitError](err); {
	case err == nil:
		a.watch(ctx, s, s.step.Record.Serial)
	case errors.Is(err, api.ErrNoAgent):
		s.absence = err
	case isAnswered:
		s.problem = errors.New(withoutSecrets(err.Error(), s.desired.root))
		a.Progress("%s: %s", s.Name, Shorten(s.problem.Error()))
	default: // the change may have been committed, and have cut the connection
		a.watch(ctx, s, 0)
	}
}

// send sends only the record if the site needs no new revision, as after a file was encrypted again.
func (a *applier) send(ctx context.Context, client *api.Client, s *SitePlan) error {
	if s.desired.Text == "" {
		return &api.ExitError{Code: api.ExitRefused, Err: errors.New("the preview did not have this change")}
	}
	record := *s.step.Record
	c := s.comparison
	record.Ignored = shortenAll(c.plan.Ignored)
	wouldOnlyRetry := s.state() == rings.Halted && len(c.changedPaths) == 0
	if c.plan.IsNoOp(s.current.State, a.Now) || (wouldOnlyRetry && !a.Retry) {
		if s.current.Revision != nil {
			record.Revision = s.current.Revision.Number
		}
		_, err := call(ctx, client, api.SetFleet, record)
		return err
	}
	plan, err := call(ctx, client, api.ChangeConfig, api.ConfigurationRequest{
		Action: api.ConfigurationApply, Text: s.desired.Text, Now: a.Now, ExpectedID: &c.revision, Fleet: &record,
		Overwrite: a.Overwrite,
	})
	s.Changed = plan.ID != ""
	if err == nil && !s.Changed { // its window has opened since the preview
		_, err = call(ctx, client, api.SetFleet, record)
	}
	return err
}

// report sets a site's status, and prints it if it is new.
func (a *applier) report(s *SitePlan, status Status, reason string) {
	lastStatus := s.Status
	lastReason := s.Reason
	s.setStatus(status, reason)
	if s.Status != lastStatus || s.Reason != lastReason {
		a.Progress("%s: %s. %s", s.Name, s.Status, s.Reason)
	}
}

// watch waits until a site has at least the record with this serial number, and has settled. With waitsForTrial, it
// also waits for the end of the trial.
func (a *applier) watch(ctx context.Context, s *SitePlan, serial uint64) {
	isUntouched := serial > 0 && !s.Changed
	s.wasWatched = s.wasWatched || !isUntouched
	if s.Changed && serial > 0 {
		a.report(s, StatusProgressing, "")
	}
	client, hangUp := a.Dialer.Dial(s.Name)
	defer func() { hangUp() }()
	began := time.Now()
	respondedAt := time.Now()
	movedAt := time.Now()
	for pause := time.Duration(0); process.Sleep(ctx, pause) == nil; pause = pollInterval {
		err := s.read(ctx, client)
		if err != nil || !s.summary.Quorum { // after a reboot, the old connection would take long to fail
			hangUp()
			client, hangUp = a.Dialer.Dial(s.Name)
		}
		status, reason := a.statusOf(s)
		switch {
		case ctx.Err() != nil:
			return
		case err != nil && time.Since(respondedAt) >= a.OfflineTimeout:
			s.absence = fmt.Errorf("no response for %s: %w", a.OfflineTimeout, err)
			s.hasVanished = true
			a.report(s, StatusFailed, "It has vanished.")
			return
		case err != nil:
			movedAt = time.Now()
			a.report(s, StatusProgressing, "The site does not respond. It may be rebooting.")
			continue
		case s.current.Fleet.Serial < serial: // this master lags behind
			status = StatusProgressing
			reason = ""
		}
		respondedAt = time.Now()
		if status == StatusProgressing {
			movedAt = respondedAt
		}
		isSettling := status == StatusWorse && !isUntouched && time.Since(movedAt) < settleTimeout
		if isSettling {
			status = StatusProgressing
		}
		a.report(s, status, reason)
		isOnTrial := s.waitsForTrial && s.isOnTrial()
		if isBusy := status == StatusProgressing || isOnTrial; !isBusy || time.Since(began) >= a.Timeout {
			return
		}
	}
}
