package imagesource

import (
	"context"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// ReleaseStarter starts the release that the site's configuration names or, if there is none, the bundle of a new site's
// installation media.
type ReleaseStarter struct {
	controller.Env

	Media    string // the reference of the media's bundle, or ""
	Rollouts Rollouts

	starter starter
}

// Info implements [controller.Controller].
func (*ReleaseStarter) Info() controller.Info {
	return controller.Info{
		Name: "release-starter", Scope: controller.Coordinator, Period: 10 * time.Second,
		Description:  "Starts the rollout of `upgrade.release`, or of the bundle on a new site's installation media.",
		WatchesPeers: true,
	}
}

// Reconcile implements [controller.Controller].
func (r *ReleaseStarter) Reconcile(ctx context.Context, s *site.Snapshot) (condition.List, error) {
	reference := r.dueReference(s)
	if reference == "" {
		return nil, nil
	}
	failure, err := r.starter.start(ctx, r.Env, r.Rollouts, s, api.RolloutRequest{
		Release: reference, IsMedia: s.Settings.Release == "", Target: &rollout.Image{Source: reference},
	})
	return failure.List(), err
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
