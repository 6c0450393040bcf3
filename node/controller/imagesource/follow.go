package imagesource

import (
	"context"
	"math/rand/v2"
	"reflect"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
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
	nextPoll    time.Time
	failure     condition.Condition // of the last poll or start
}

const (
	// tagPollInterval is the time between two polls. It has 25% jitter, because many sites poll one registry.
	tagPollInterval = time.Hour
	// tagRetryInterval is the delay after a failed poll or start.
	tagRetryInterval = 10 * time.Minute
)

// Reconcile implements [controller.Reconciler].
func (f *TagFollower) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	if follow := s.Settings.Follow; follow == "" || follow == config.FollowSiteResource {
		f.tag = ""
		if s.RolloutState.Followed.Tag == "" {
			return controller.Result{}, nil
		}
		_, err := s.CommitRollout(ctx, f.Ledger, rollout.ObserveTag{})
		return controller.Result{}, err
	}
	if tag := imageref.InRegistry(s.Settings.Follow); tag != f.tag || !f.leaderSince.Equal(s.LeaderSince) {
		f.tag, f.leaderSince, f.nextPoll = tag, s.LeaderSince, time.Time{}
	}
	if time.Now().Before(f.nextPoll) {
		return f.report(s.RolloutState.Followed), nil
	}
	found, err := f.Registry.ResolveTag(ctx, f.tag)
	if err != nil {
		f.Log.Warn("cannot check the image tag for updates", "error", err)
		f.failure = condition.TypeUpdateUnavailable.Warning(
			"The coordinator cannot check the image tag {tag} for updates: {error}.", "tag", f.tag, "error", err)
		f.schedulePoll(tagRetryInterval)
		return controller.Result{Conditions: f.failure.List()}, nil
	}
	f.failure = condition.Condition{}
	f.schedulePoll(tagPollInterval)
	if found.Unreadable != "" { // the registry may have failed only briefly
		f.schedulePoll(tagRetryInterval)
	}
	view := s.Rollout(time.Now())
	observed := rollout.ObserveTag{State: view.EvaluateTag(f.SiteID, f.tag, found)}
	if !reflect.DeepEqual(observed.State, view.State.Followed) {
		committed, err := s.CommitRollout(ctx, f.Ledger, observed)
		if err != nil || !committed {
			f.nextPoll = time.Time{}
			return controller.Result{}, err
		}
		f.Log.Info("tracked image tag changed", "reason", observed.Describe(view.Name))
		f.Event("rollout", observed.Describe(view.Name), "")
		view.State = rollout.Apply(view.State, observed)
	}
	if view.IsTagDue() {
		req := api.RolloutRequest{Tag: f.tag, Target: &rollout.Image{Source: found.Image.Source}}
		if f.failure, err = f.starter.start(ctx, f.Env, f.Rollouts, s, req); !f.failure.IsZero() {
			f.schedulePoll(tagRetryInterval)
		}
	} else if startAt := observed.State.StartAt; startAt.After(view.Now) && startAt.Before(f.nextPoll) {
		f.nextPoll = startAt // poll again then, because the publisher may still hold the image
	}
	return f.report(observed.State), err
}

// report says why the site gets no updates from its tag. Otherwise nobody would notice a channel that has ended, or a
// registry that withholds releases. A hold needs no action, and the rollout reports it.
func (f *TagFollower) report(tag rollout.TagState) controller.Result {
	if !f.failure.IsZero() || tag.Reason.Code == condition.ReleaseHeld {
		return controller.Result{Conditions: f.failure.List()}
	}
	return controller.Result{Conditions: tag.Reason.List()}
}

func (f *TagFollower) schedulePoll(interval time.Duration) {
	f.nextPoll = time.Now().Add(interval*3/4 + rand.N(interval/2))
}
