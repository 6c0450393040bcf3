package imagesource

import (
	"context"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// ReleaseStarter starts the rollout of `upgrade.release` or, without one, of the bundle on a new site's installation media.
type ReleaseStarter struct {
	controller.Env

	Media    string // the reference of the media's bundle, or ""
	Rollouts Rollouts

	starter starter
}

// Reconcile implements [controller.Reconciler].
func (r *ReleaseStarter) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	reference := r.dueReference(s)
	if reference == "" {
		return controller.Result{}, nil
	}
	failure, err := r.starter.start(ctx, r.Env, r.Rollouts, s, api.RolloutRequest{
		Release: reference, IsMedia: s.Settings.Release == "", Target: &rollout.Image{Source: reference},
	})
	return controller.Result{Conditions: failure.List()}, err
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
