package commands

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/controller/imagesource"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// checkTag does now what [imagesource.TagFollower] does hourly. It succeeds only if the tag's image is then the site's
// target. An operator may ask for it, because only the publisher's signature selects the image and its time.
func (c *Commands) checkTag(ctx context.Context) (api.Rollout, error) {
	const action = "check the site's tag"
	s, err := c.requireMaster(action)
	if err != nil {
		return api.Rollout{}, err
	}
	tag := imagesource.FollowedTag(s)
	if tag == "" {
		return api.Rollout{}, api.UsageError(errors.New("an image is required, because upgrade.follow names no tag"))
	}
	found, err := c.Tags.ResolveTag(ctx, tag)
	if err != nil {
		return api.Rollout{}, fmt.Errorf("check %s: %w", tag, err)
	}
	var now rollout.Input
	err = c.onMaster(ctx, action, func(latest *site.Snapshot) error {
		if s = latest; imagesource.FollowedTag(s) != tag {
			return fmt.Errorf("%w: upgrade.follow has changed during the check", api.ErrRefused)
		}
		now = s.Rollout(time.Now())
		observed := rollout.ObserveTag{State: now.EvaluateTag(c.Ledger.Site().ID, tag, found)}
		if reflect.DeepEqual(observed.State, now.State.Followed) {
			return nil
		}
		change := &releaseChange{next: *s, steps: []rollout.Decision{observed}}
		now.State = rollout.Apply(now.State, observed)
		change.next.RolloutState = now.State
		if err := c.commitChange(ctx, s, change); err != nil {
			return err
		}
		c.Event("rollout", observed.Describe(now.Name), requestedBy(ctx))
		return nil
	})
	switch followed := now.State.Followed; {
	case err != nil:
		return api.Rollout{}, err
	case now.IsTagDue():
		return c.startTag(ctx, tag, found.Image)
	case followed.Image.Digest != now.State.Target.Digest:
		return api.Rollout{}, fmt.Errorf("%w: %s", api.ErrRefused, followed.Describe(followed.Reason.Report(now.Name)))
	}
	return toAPIRollout(now, s), nil
}

// startTag starts the rollout of a tag's image. It also succeeds if the coordinator has started it meanwhile.
func (c *Commands) startTag(ctx context.Context, tag string, image rollout.Image) (api.Rollout, error) {
	req := api.RolloutRequest{Action: api.RolloutStart, Tag: tag, Target: &rollout.Image{Source: image.Source}}
	resp, err := c.ChangeRollout(ctx, req)
	if err == nil {
		return resp, nil
	}
	if current, readErr := c.Rollout(ctx, nil); readErr == nil && current.Target.Digest == image.Digest {
		return current, nil
	}
	return api.Rollout{}, err
}
