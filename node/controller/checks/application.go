package checks

import (
	"context"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// ReportApplication reports that the site's application is on trial, is being rolled back or has failed its trial.
func ReportApplication(_ context.Context, env controller.Env, s *site.Snapshot) (controller.Result, error) {
	var found condition.List
	a := s.RolloutState.Application
	switch {
	case s.RolloutState.HasFailedApplication():
		// The reason is quoted as text. It is in the past, so its own severity must not affect this node's health.
		reason := a.Reason.Report(env.Names()).Message
		found = condition.ApplicationTrialFailed.New("version", a.Failed.Version, "reason", reason).List()
	case a.Mode != rollout.ModeTrial && a.Mode != rollout.ModeRollback && !a.IsRepair:
		return controller.Result{}, nil
	}
	return controller.Result{Conditions: append(found, condition.First(a.Outcome()...))}, nil
}
