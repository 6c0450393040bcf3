package imagesource

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"reflect"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// TagFollower brings the site to what a tag names, when the tag's publisher says that it is this site's turn. The
// coordinator looks; nothing outside of the site knows that it exists.
type TagFollower struct {
	Tag    string // upgrade.follow; "": the site follows nobody
	SiteID string // the site's
	// Resolve returns what the registry has under the tag now.
	Resolve func(ctx context.Context, tag string) (rollout.PublishedTag, error)
	// Start starts the rollout of an image that the tag names, as a person would on this master, which fetches it first.
	Start  func(context.Context, api.RolloutRequest) error
	Ledger site.Proposer
	Event  func(kind, what, reason string)
	Log    *slog.Logger

	nextPoll  time.Time // when to look again
	lastError string
}

const (
	// tagPollInterval is between two looks, give or take a quarter: many sites ask one registry.
	tagPollInterval = time.Hour
	// tagRetryInterval is after a look, or a start, that failed.
	tagRetryInterval = 10 * time.Minute
)

// Run looks when it is time, and starts the rollout in the site's turn.
func (f *TagFollower) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	if f.Tag == "" || !s.IsCoordinator() {
		f.nextPoll, f.lastError = time.Time{}, ""
		if !s.IsCoordinator() || s.RolloutState.Followed.Tag == "" {
			return nil, nil
		}
		_, err := s.CommitRollout(ctx, f.Ledger, rollout.ObserveTag{})
		return nil, err
	}
	if time.Now().Before(f.nextPoll) {
		return f.waiting(), nil
	}
	found, err := f.Resolve(ctx, f.Tag)
	if f.recordResult(err); err != nil {
		return f.waiting(), nil
	}
	view := s.Rollout(time.Now())
	observed := rollout.ObserveTag{State: view.EvaluateTag(f.SiteID, f.Tag, found)}
	if !reflect.DeepEqual(observed.State, view.State.Followed) {
		committed, err := s.CommitRollout(ctx, f.Ledger, observed)
		if err != nil || !committed {
			f.nextPoll = time.Time{}
			return nil, err
		}
		f.Log.Info("the site follows a tag", "reason", observed.Describe(view.Name))
		f.Event("rollout", observed.Describe(view.Name), "")
		view.State = rollout.Apply(view.State, observed)
	}
	if view.IsTagDue() {
		f.recordResult(f.Start(ctx, api.RolloutRequest{Action: api.RolloutStart, Tag: f.Tag, Target: &rollout.Target{
			Image: rollout.Image{Source: found.Image.Source}, LimitRate: view.State.Target.LimitRate,
		}}))
	} else if startAt := observed.State.StartAt; startAt.After(view.Now) && startAt.Before(f.nextPoll) {
		f.nextPoll = startAt // its publisher may hold it until then
	}
	return f.waiting(), nil
}

// recordResult keeps what is wrong, and when to look again.
func (f *TagFollower) recordResult(err error) {
	interval := tagPollInterval
	if f.lastError = ""; err != nil {
		interval, f.lastError = tagRetryInterval, err.Error()
		f.Log.Warn("the site cannot follow its tag", "error", err)
	}
	f.nextPoll = time.Now().Add(interval*3/4 + rand.N(interval/2))
}

func (f *TagFollower) waiting() []string {
	if f.lastError == "" {
		return nil
	}
	return []string{fmt.Sprintf("the site follows %s, and this coordinator cannot: %s", f.Tag, f.lastError)}
}
