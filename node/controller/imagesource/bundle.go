package imagesource

import (
	"context"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// Stager fetches and verifies what a reference contains. rate is in bytes per second; zero is no limit.
type Stager interface {
	StageTarget(ctx context.Context, source string, rate int64) (rollout.Image, error)
}

// BundleStarter starts the applications that no user starts: that of a new site, and that of a bundle which an older
// version of Muster took for an OS image.
type BundleStarter struct {
	controller.Env

	Initial  string // applications.bundle, or the bundle of the installation media; empty if there is none
	Stager   Stager
	Rollouts Rollouts

	failure    condition.Condition // of the last attempt
	retryDelay time.Duration
	retryAt    time.Time
}

// minBundleRetryDelay is the delay after the first failure. It doubles up to tagRetryInterval. A new site often fails
// only briefly, while its network or its boot assessment is pending.
const minBundleRetryDelay = 10 * time.Second

// Info implements [controller.Controller].
func (*BundleStarter) Info() controller.Info {
	return controller.Info{
		Name: "bundle-starter", Scope: controller.Coordinator, Period: minBundleRetryDelay,
		Description: "Starts the bundle in a new site's cloud-config, and an application that an older version ignored.",
	}
}

// Reconcile implements [controller.Controller].
func (b *BundleStarter) Reconcile(ctx context.Context, s *site.Snapshot) (condition.List, error) {
	var attempt func(context.Context, *site.Snapshot) condition.Condition
	switch state := s.RolloutState; {
	case state.Examined != state.Target.Digest && s.Rollout(time.Now()).NeedsExamination():
		attempt = b.examineTarget
	case b.Initial != "" && s.Rollout(time.Now()).IsInitialBundleDue():
		attempt = b.startInitial
	default:
		b.failure, b.retryDelay, b.retryAt = condition.Condition{}, 0, time.Time{}
		return nil, nil
	}
	if time.Now().Before(b.retryAt) {
		return b.failure.List(), nil
	}
	if b.failure = attempt(ctx, s); !b.failure.IsZero() {
		b.Log.Warn("cannot start the bundle", "error", b.failure.String())
		b.retryDelay = min(max(minBundleRetryDelay, 2*b.retryDelay), tagRetryInterval)
		b.retryAt = time.Now().Add(b.retryDelay)
	}
	return b.failure.List(), nil
}

func (b *BundleStarter) startInitial(ctx context.Context, _ *site.Snapshot) (failure condition.Condition) {
	_, err := b.Rollouts.ChangeRollout(ctx, api.RolloutRequest{
		Action: api.RolloutStart, Initial: true, Target: &rollout.Target{Image: rollout.Image{Source: b.Initial}},
	})
	if err != nil {
		return condition.InitialBundleFailed.New("error", err)
	}
	return condition.Condition{}
}

func (b *BundleStarter) examineTarget(ctx context.Context, s *site.Snapshot) (failure condition.Condition) {
	target := s.RolloutState.Target
	found, err := b.Stager.StageTarget(ctx, target.Source, target.LimitRate)
	if err != nil {
		return condition.TargetNotExamined.New("error", err)
	}
	complete := rollout.CompleteTarget{Digest: target.Digest, Found: found}
	committed, err := s.CommitRollout(ctx, b.Ledger, complete)
	if err != nil {
		return condition.TargetNotExamined.New("error", err)
	}
	if committed && !found.Application.IsZero() {
		b.Event("rollout", complete.Describe(nil), "all nodes support bundles now")
	}
	return condition.Condition{}
}
