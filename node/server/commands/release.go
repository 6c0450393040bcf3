package commands

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/internal/imageref"
	"github.com/muster-edge/muster/node/controller/settings"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// releaseChange is a new target, or the undo of one, with the settings that name the result.
type releaseChange struct {
	// next is the site with the changed settings.
	next      site.Snapshot
	overrides []override
	steps     []rollout.Decision // the first one describes the change
}

// setRelease makes an image the site's release, or nothing if the image is zero.
func (r *releaseChange) setRelease(image rollout.Image) {
	reference := settings.Reference(image)
	r.next.Settings.SetRelease(reference)
	r.overrides = append(r.overrides, override{
		Override: settings.ReleaseOverride(reference, cmp.Or(image.Version, image.Digest)),
		isInFile: func(file *config.Config) bool { return file.Upgrade.Release == reference },
	})
}

// checkOwnsRelease refuses a command if the site's document has delegated its release.
func checkOwnsRelease(s *site.Snapshot) error {
	owner := "the tag " + s.Settings.Follow
	advice := "Change it there and run `muster rollout start` without an image"
	switch s.Settings.Follow {
	case "":
		return nil
	case config.FollowSiteResource:
		owner = "the Site resource in Kubernetes"
		advice = "Change it there"
	}
	return fmt.Errorf("%w: %s decides this site's release. %s, or remove upgrade.follow from the "+
		"site's configuration", api.ErrRefused, owner, advice)
}

// planStart plans `muster rollout start`. For the current release, that only retries or repairs it.
func (c *Commands) planStart(s *site.Snapshot, req api.RolloutRequest) (*releaseChange, error) {
	r := &releaseChange{next: *s}
	now := s.Rollout(time.Now())
	isCurrent := now.Release != "" && !now.IsReleaseDue() && !now.State.Withdrawn
	if isCurrent && now.State.Target.Digest == req.Target.Digest {
		r.next.Settings.SetRelease(now.Release)
	} else {
		r.setRelease(*req.Target)
	}
	r.steps = []rollout.Decision{r.next.Rollout(now.Now).StartRelease(*req.Target), rollout.SetUrgent{Urgent: req.Now}}
	isRepeated := now.State.Target.Digest == req.Target.Digest || now.State.Withdrawn
	if isRepeated && now.State.Application.Good.Bundle == req.Target.Digest {
		r.steps = append(r.steps, rollout.Repair{})
	}
	return r, c.restoreValues(r, now.ValuesFor(*req.Target))
}

// planUndo plans `muster rollout undo`. An operator may run it, so it only selects a release and values that the site has
// run together.
func (c *Commands) planUndo(s *site.Snapshot) (*releaseChange, error) {
	r := &releaseChange{next: *s}
	now := s.Rollout(time.Now())
	if err := checkOwnsRelease(s); err != nil {
		return nil, err
	}
	switch blocker := now.State.UndoBlocker(); {
	case now.HasOnlyNewValues():
		r.next.Settings.SetRelease(now.Release)
		r.steps = append(r.steps, r.next.Rollout(now.Now).KeepTarget())
		return r, c.restoreValues(r, now.State.Application.Good.Values)
	case now.IsReleaseDue() && now.IsTargetDone(): // only the document has changed so far
	case now.State.Target.Digest == "" || now.State.Withdrawn:
		return nil, api.UsageError(errors.New("there is no rollout to undo"))
	case !blocker.IsZero():
		return nil, fmt.Errorf("%w: %s", api.ErrRefused, blocker.List().Explain(now.Name).Paragraph())
	default:
		r.steps = append(r.steps, rollout.Withdraw{})
	}
	now.State = rollout.Apply(now.State, r.steps...)
	release, values := now.RemainingRelease()
	r.setRelease(release)
	r.steps = append(r.steps, r.next.Rollout(now.Now).KeepTarget())
	return r, c.restoreValues(r, values)
}

// restoreValues returns to values that the site has run. It names them, because one may be a secret
// that has been rotated since.
func (c *Commands) restoreValues(r *releaseChange, id string) error {
	if id == r.next.Settings.Values {
		return nil
	}
	opened, err := c.Secrets.Values(r.next.View, id)
	if err != nil {
		return fmt.Errorf("read the earlier values: %w", err)
	}
	text := "those with which the release last ran"
	current, _ := c.Secrets.Values(r.next.View, r.next.Settings.Values) // if they are lost, every path is named
	if paths := opened.ChangedPaths(current); len(paths) > 0 {
		text = "restored the earlier " + rollout.Truncate(strings.Join(paths, ", "), rollout.MaxReasonLength) +
			"; set any rotated secret again"
	}
	r.next.Settings.Values = id
	r.overrides = append(r.overrides, override{
		Override: roles.Override{Key: roles.OverrideValues, Text: text, Advice: "To record that, restore them in the file."},
		isInFile: func(file *config.Config) bool { return maps.Equal(file.Applications.Values, opened) },
	})
	return nil
}

// planOwnersStart plans the start of what the document names or follows, unless that has changed during the download.
func planOwnersStart(s *site.Snapshot, req api.RolloutRequest) (*releaseChange, error) {
	r := &releaseChange{next: *s}
	now := s.Rollout(time.Now())
	image := *req.Target
	isFollowed := req.Tag != "" && req.Tag == imageref.InRegistry(now.Follow) && now.State.Followed.Image.Digest == image.Digest
	switch {
	case req.Resource != "" && now.Follow == config.FollowSiteResource:
		r.steps = now.StartFollowed(rollout.OriginSiteResource, req.Resource, image)
	case isFollowed && now.IsTagDue():
		r.steps = now.StartFollowed(req.Tag, image.Digest, image)
	case req.Release == "":
	case req.Release == now.Release && now.IsReleaseDue():
		r.steps = append(r.steps, now.StartRelease(image))
	case !req.IsMedia || !now.IsInitialBundleDue():
	case image.Application.IsZero():
		return nil, fmt.Errorf("%w: %s is an OS image, not a bundle", api.ErrRefused, image.Source)
	default:
		r.steps = append(r.steps, now.StartInitialBundle(image))
	}
	if len(r.steps) == 0 {
		return nil, fmt.Errorf("%w: the rollout of %s is no longer due", api.ErrRefused, image.Version)
	}
	return r, nil
}

// checkStartable refuses a target that would halt immediately.
func (c *Commands) checkStartable(now rollout.Input) error {
	// The bundle would disable that registry, and K3s does not let masters do so one at a time.
	if c.EmbeddedRegistry && !now.State.Target.Application.IsZero() {
		return fmt.Errorf("%w: k3s.embedded_registry would let any node replace the bundle's "+
			"images. Remove it from the site's configuration first", api.ErrRefused)
	}
	for _, d := range rollout.Next(now) {
		if halt, ok := d.(rollout.Halt); ok {
			return fmt.Errorf("%w: %w", api.ErrRefused, &rollout.HaltError{Reason: halt.Reason, Names: now.Name})
		}
	}
	return nil
}

// commitChange commits the overrides, the settings and the rollout in one transaction.
func (c *Commands) commitChange(ctx context.Context, s *site.Snapshot, r *releaseChange) (err error) {
	txn := site.IfUnchanged(s.View, roles.KeySettings)
	if r.next.Settings.ReleaseSerial != s.Settings.ReleaseSerial {
		if txn, err = withValue(s.View, decisions.Txn{}, roles.KeySettings, r.next.Settings); err != nil {
			return err
		}
	}
	if len(r.overrides) > 0 {
		if txn, err = c.withOverrides(ctx, s, txn, r.overrides...); err != nil {
			return err
		}
	}
	if txn, err = withValue(s.View, txn, roles.KeyRollout, r.next.RolloutState); err != nil {
		return err
	}
	return c.propose(ctx, txn)
}
