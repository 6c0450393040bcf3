package checks

import (
	"context"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// Application reports a trial, a rollback or a failure of the site's application on every node.
type Application struct{ controller.Env }

// Info implements [controller.Controller].
func (Application) Info() controller.Info {
	return controller.Info{
		Name: "application-status", Scope: controller.Member, Period: time.Minute,
		Description: "Reports that the site's application is on trial, is being rolled back or has failed its trial.",
	}
}

// Reconcile implements [controller.Controller].
func (c Application) Reconcile(_ context.Context, s *site.Snapshot) (found condition.List, _ error) {
	a := s.RolloutState.Application
	switch {
	case s.RolloutState.HasFailedApplication():
		// The reason is quoted as text. It is in the past, so its own severity must not affect this node's health.
		reason := a.Reason.Report(c.Names()).Message
		found = condition.ApplicationTrialFailed.New("version", a.Failed.Version, "reason", reason).List()
	case a.Mode != rollout.ModeTrial && a.Mode != rollout.ModeRollback && !a.IsRepair:
		return nil, nil
	}
	return append(found, condition.First(a.Outcome()...)), nil
}
