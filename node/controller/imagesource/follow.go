package imagesource

import (
	"context"
	"math/rand/v2"
	"reflect"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/internal/backoff"
	"github.com/muster-edge/muster/internal/imageref"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// Registry resolves a tag to its current image.
type Registry interface {
	ResolveTag(ctx context.Context, tag string) (rollout.PublishedTag, error)
}

// TagFollower rolls out the image that a registry tag points to, at the time that the publisher's policy assigns to
// this site. The coordinator polls the registry, so no external system needs to know that the site exists.
type TagFollower struct {
	controller.Env

	SiteID   string
	Registry Registry
	Rollouts Rollouts

	starter starter
	// The fields below belong to tag, and to the term that began at leaderSince.
	tag         string
	leaderSince time.Time
	lastPoll    time.Time
	nextPoll    time.Time
	failure     condition.Condition // of the last poll or start
	retries     int                 // consecutive polls that have failed, or whose start has
}

// tagPollInterval is the time between two polls.
const tagPollInterval = time.Hour

// tagRetryBackoff is the delay after a failed poll or start. It begins short, because a new site often fails briefly,
// while its network or its boot assessment is pending.
var tagRetryBackoff = backoff.Policy{Min: 15 * time.Second, Max: 10 * time.Minute}

// Reconcile implements [controller.Reconciler].
func (f *TagFollower) Reconcile(ctx context.Context, s *site.Snapshot) (_ controller.Result, err error) {
	tag := FollowedTag(s)
	if tag == "" {
		f.tag = ""
		if s.RolloutState.Followed.Tag != "" {
			_, err = s.CommitRollout(ctx, f.Ledger, rollout.ObserveTag{})
		}
		return controller.Result{}, err
	}
	if tag != f.tag || !f.leaderSince.Equal(s.LeaderSince) {
		f.tag, f.leaderSince, f.nextPoll, f.retries = tag, s.LeaderSince, time.Time{}, 0
	}
	// Poll again at the site's start time, because the publisher may have held the image by then. A user's check on
	// another master may have recorded that time.
	if startAt := s.RolloutState.Followed.StartAt; startAt.After(f.lastPoll) && startAt.Before(f.nextPoll) {
		f.nextPoll = startAt
	}
	if !time.Now().Before(f.nextPoll) {
		err = f.poll(ctx, s)
	}
	result := controller.Result{Conditions: f.obstacle(s.RolloutState.Followed).List()}
	if f.retries > 0 {
		result.Next = min(max(time.Until(f.nextPoll), time.Second), controller.DefaultPeriod)
	}
	return result, err
}

// obstacle says why the site gets no updates from its tag. Otherwise nobody would notice a channel that has ended, or a
// registry that withholds releases. A hold needs no action, and the rollout reports it.
func (f *TagFollower) obstacle(observed rollout.TagState) condition.Condition {
	if !f.failure.IsZero() || observed.Tag != f.tag || observed.Reason.Code == condition.ReleaseHeld {
		return f.failure
	}
	return observed.Reason
}

// FollowedTag returns the registry tag that the site follows, or "".
func FollowedTag(s *site.Snapshot) string {
	if follow := s.Settings.Follow; follow != "" && follow != config.FollowSiteResource {
		return imageref.InRegistry(follow)
	}
	return ""
}

// poll records what the tag points to, starts its rollout if that is due, and schedules the next poll.
func (f *TagFollower) poll(ctx context.Context, s *site.Snapshot) error {
	f.lastPoll = time.Now()
	found, err := f.Registry.ResolveTag(ctx, f.tag)
	if err != nil {
		f.Log.Warn("cannot check the image tag for updates", "error", err)
		f.failure = condition.TypeUpdateUnavailable.Warning(
			"The coordinator cannot check the image tag {tag} for updates: {error}.", "tag", f.tag, "error", err)
		f.schedulePoll(true)
		return nil
	}
	f.failure = condition.Condition{}
	view := s.Rollout(time.Now())
	observed := rollout.ObserveTag{State: view.EvaluateTag(f.SiteID, f.tag, found)}
	if !reflect.DeepEqual(observed.State, view.State.Followed) {
		committed, err := s.CommitRollout(ctx, f.Ledger, observed)
		if err != nil || !committed {
			return err // the poll is still due
		}
		f.Log.Info("tracked image tag changed", "reason", observed.Describe(view.Name))
		f.Event("rollout", observed.Describe(view.Name), "")
		view.State = rollout.Apply(view.State, observed)
	}
	if view.IsTagDue() {
		req := api.RolloutRequest{Tag: f.tag, Target: &rollout.Image{Source: found.Image.Source}}
		f.failure, err = f.starter.start(ctx, f.Env, f.Rollouts, s, req)
	}
	f.schedulePoll(!f.failure.IsZero() || found.Unreadable != "") // the registry may have failed only briefly
	return err
}

// schedulePoll sets the time of the next poll. It has 25% jitter, because many sites poll one registry.
func (f *TagFollower) schedulePoll(hasFailed bool) {
	interval := tagPollInterval
	if hasFailed {
		f.retries++
		interval = tagRetryBackoff.Delay(f.retries)
	} else {
		f.retries = 0
	}
	f.nextPoll = time.Now().Add(interval*3/4 + rand.N(interval/2))
}
