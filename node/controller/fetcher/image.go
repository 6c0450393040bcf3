package fetcher

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade"
)

var (
	errNoSource       = errors.New("the site has no source for the image")
	errStagedManually = errors.New("a manually staged image is kept until this image becomes the rollout target")
)

// imageJobs returns the OS image that this node should stage, if there is one.
func (f *Fetcher) imageJobs(s *site.Snapshot) []*job {
	if f.Inventory == nil || !f.Inventory.Loaded() {
		return nil
	}
	// Nothing may be staged during boot assessment. An unhealthy node with a good image may stage a fix.
	if !f.Assessor.IsSettled() && f.Assessor.Verdict() != api.VerdictGood {
		return nil
	}
	now := s.Rollout(time.Now())
	at := rollout.MachineProgress(now, string(s.Self))
	if at.Step == rollout.Restarting && f.hasRolledBackFrom(at.Image.Digest) {
		return nil // the node keeps its lease until it is healthy, but the image is not lost
	}
	j := &job{version: at.Image.Version, isTarget: at.Step == rollout.Staging}
	switch at.Step {
	case rollout.Staging, rollout.CatchingUp, rollout.Draining, rollout.Restarting: // the staged image may be lost by now
		j.Digest, j.Source = at.Image.Digest, s.RolloutState.Source(at.Image.Digest)
		j.LimitRate = s.Settings.Strategy.LimitRate
	case rollout.Done: // no staged image waits for a lease
		j = &job{NextImage: f.Peers.NextImage(s), prefetch: true}
	}
	if j.Digest == "" || f.Inventory.Has(j.Digest) {
		return nil
	}
	j.catchUp = now.IsCatchUp(string(s.Self), j.Digest)
	return []*job{j}
}

// hasRolledBackFrom reports whether the node has tried an image that it does not run. Such an image is quarantined only
// once the assessment of the running one is complete.
func (f *Fetcher) hasRolledBackFrom(digest string) bool {
	wasTried := f.Inventory.LastChange().Image == digest && !f.Inventory.Has(digest)
	return f.Inventory.IsQuarantined(digest) || (wasTried && !f.Assessor.IsSettled())
}

// stageImage writes an OS image to the staged slot.
func (f *Fetcher) stageImage(ctx context.Context, j *job) error {
	// The inventory may be stale, because `muster rollout start` and `muster os upgrade` also stage images.
	if pending, err := f.Slots.PendingDigest(); err != nil || pending != f.Inventory.Staged() {
		f.Inventory.Refresh(ctx)
	}
	if f.Inventory.Has(j.Digest) {
		f.staged = j.Digest
		return nil
	}
	stagedManually := f.Inventory.Staged() != "" && f.Inventory.Staged() != f.staged
	if j.prefetch && stagedManually {
		return errStagedManually
	}
	if j.Source == "" {
		return errNoSource
	}
	result, err := f.Stager.Stage(ctx, j.Source, j.LimitRate, j.catchUp, f.showProgress)
	if err != nil {
		return err
	}
	if upgrade.Digest(result.ID) != j.Digest {
		return fmt.Errorf("%s resolves to %s (%.19s) on this machine, but the site's target is %.19s",
			j.Source, result.Version, upgrade.Digest(result.ID), j.Digest)
	}
	if result.Slot == upgrade.Staged {
		f.Inventory.RecordStaged(result)
	} else {
		f.Inventory.Refresh(ctx)
	}
	if !f.Inventory.Has(j.Digest) {
		return fmt.Errorf("the image is in the %s slot, but cannot be selected; see `muster os status`", result.Slot)
	}
	f.staged = j.Digest
	return nil
}
