package imagesource

import (
	"context"
	"errors"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// ReleaseStarter starts the release that the site's configuration names or, if there is none, the bundle of a new site's
// installation media.
type ReleaseStarter struct {
	controller.Env

	Media    string // the reference of the media's bundle, or ""
	Rollouts Rollouts

	attempts releaseAttempts
}

// releaseAttempts are the failed attempts to start one reference under one revision of the configuration.
type releaseAttempts struct {
	reference, revision string
	count               int
	failure             condition.Condition // of the last one
	retryAt             time.Time
}

const (
	// minReleaseRetryDelay is the delay after the first failure. It doubles up to tagRetryInterval.
	minReleaseRetryDelay = 10 * time.Second
	// attemptsBeforeHalt is the number of failures after which the release counts as halted, although the retries
	// continue. A new site often fails briefly, while its network or its boot assessment is pending.
	attemptsBeforeHalt = 3
)

// Info implements [controller.Controller].
func (*ReleaseStarter) Info() controller.Info {
	return controller.Info{
		Name: "release-starter", Scope: controller.Coordinator, Period: minReleaseRetryDelay,
		Description:  "Starts the rollout of `upgrade.release`, or of the bundle on a new site's installation media.",
		WatchesPeers: true,
	}
}

// Reconcile implements [controller.Controller].
func (r *ReleaseStarter) Reconcile(ctx context.Context, s *site.Snapshot) (condition.List, error) {
	reference := r.dueReference(s)
	revision := s.Configuration.TargetRevision().ID()
	a := &r.attempts
	if reference != a.reference || revision != a.revision {
		*a = releaseAttempts{reference: reference, revision: revision}
	}
	if reference == "" || time.Now().Before(a.retryAt) {
		return a.failure.List(), nil
	}
	_, err := r.Rollouts.ChangeRollout(ctx, api.RolloutRequest{
		Action: api.RolloutStart, Release: reference, IsMedia: s.Settings.Release == "", Target: &rollout.Image{Source: reference},
	})
	if err == nil {
		*a = releaseAttempts{}
		return nil, nil
	}
	a.failure = startFailure(err).Bounded(rollout.MaxReasonLength)
	a.retryAt = time.Now().Add(min(minReleaseRetryDelay<<min(a.count, 10), tagRetryInterval))
	r.Log.Warn("cannot start the release", "error", err)
	a.count++
	isLasting := a.count >= attemptsBeforeHalt || a.failure.Code == condition.ReleaseTooFarAhead
	if !isLasting || reference != s.Settings.Release {
		return a.failure.List(), nil
	}
	return a.failure.List(), r.recordFailure(ctx, s)
}

// startFailure tells a site that is too far behind from a release that is at fault, which alone should stop a fleet.
func startFailure(err error) condition.Condition {
	if halt, ok := errors.AsType[*rollout.HaltError](err); ok {
		if skip := condition.First(halt.Reason...); skip.Code == condition.TargetSkipsK3sVersion {
			return condition.ReleaseTooFarAhead.New("image", skip.Args["image"], "version", skip.Args["version"],
				"current", skip.Args["current"], "skipped", skip.Args["skipped"], "next", skip.Args["next"])
		}
	}
	return condition.ReleaseStartFailed.New("error", err)
}

// dueReference returns what to start now, or "". A release waits until the nodes have applied the rest of its revision,
// which may bring the registry's credentials or CA.
func (r *ReleaseStarter) dueReference(s *site.Snapshot) string {
	if s.Settings.Release == "" && r.Media == "" {
		return ""
	}
	switch now := s.Rollout(time.Now()); {
	case now.IsReleaseDue() && !now.ConfigurationPending:
		return s.Settings.Release
	case now.IsInitialBundleDue() && s.View.IndexOf(roles.KeySettings) > 0:
		return r.Media
	}
	return ""
}

// recordFailure commits a new kind of lasting failure, so that every node reports the release as halted.
func (r *ReleaseStarter) recordFailure(ctx context.Context, s *site.Snapshot) error {
	record, _, err := roles.Read[roles.Settings](s.View, roles.KeySettings)
	if err != nil || record.Value.ReleaseFailure.Code == r.attempts.failure.Code {
		return err
	}
	record.Value.ReleaseFailure = r.attempts.failure
	_, err = site.Commit(ctx, r.Ledger, roles.KeySettings, record, decisions.Txn{})
	return err
}
