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

// BundleStarter starts the initial bundle of a new site.
type BundleStarter struct {
	controller.Env

	Initial  string // applications.bundle, or the bundle of the installation media; empty if there is none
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
		Description: "Starts the bundle in a new site's cloud-config.",
	}
}

// Reconcile implements [controller.Controller].
func (b *BundleStarter) Reconcile(ctx context.Context, s *site.Snapshot) (condition.List, error) {
	if b.Initial == "" || !s.Rollout(time.Now()).IsInitialBundleDue() {
		b.failure, b.retryDelay, b.retryAt = condition.Condition{}, 0, time.Time{}
		return nil, nil
	}
	if time.Now().Before(b.retryAt) {
		return b.failure.List(), nil
	}
	if b.failure = b.start(ctx); !b.failure.IsZero() {
		b.Log.Warn("cannot start the bundle", "error", b.failure.String())
		b.retryDelay = min(max(minBundleRetryDelay, 2*b.retryDelay), tagRetryInterval)
		b.retryAt = time.Now().Add(b.retryDelay)
	}
	return b.failure.List(), nil
}

func (b *BundleStarter) start(ctx context.Context) (failure condition.Condition) {
	_, err := b.Rollouts.ChangeRollout(ctx, api.RolloutRequest{
		Action: api.RolloutStart, Initial: true, Target: &rollout.Target{Image: rollout.Image{Source: b.Initial}},
	})
	if err != nil {
		return condition.InitialBundleFailed.New("error", err)
	}
	return condition.Condition{}
}
