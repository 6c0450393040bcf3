package osupgrade

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/assessment"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade"
)

const (
	// defaultRefreshAfter leaves time to undo a rollout, and keeps the copy away from a node that has just started.
	defaultRefreshAfter = 30 * time.Minute
	// refreshRetryInterval is long, because each attempt may write a whole image.
	refreshRetryInterval = 24 * time.Hour
)

// Refresher updates GRUB's script and the recovery system, once the node and its site have kept the running image.
type Refresher struct {
	Assessor *assessment.BootAssessor
	Slots    assessment.Slots
	// After is how long the rollout must have been done. Zero selects the default.
	After time.Duration

	calmSince time.Time
	triedAt   time.Time
	problems  condition.List
}

// Reconcile implements [controller.Reconciler]. It blocks while it copies the image.
func (r *Refresher) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	if time.Since(r.triedAt) < refreshRetryInterval {
		return controller.Result{Conditions: r.problems}, nil
	}
	if !r.Assessor.IsSettled() || !isRolloutDone(s) {
		r.calmSince = time.Time{}
		return controller.Result{Conditions: r.problems}, nil
	}
	if r.calmSince.IsZero() {
		r.calmSince = time.Now()
	}
	if time.Since(r.calmSince) < cmp.Or(r.After, defaultRefreshAfter) {
		return controller.Result{Conditions: r.problems}, nil
	}
	err := r.Slots.Refresh(ctx, upgrade.Options{})
	if errors.Is(err, upgrade.ErrBusy) || errors.Is(err, upgrade.ErrRefused) || ctx.Err() != nil {
		return controller.Result{Conditions: r.problems}, nil // a user is changing the image
	}
	r.triedAt = time.Now()
	r.problems = nil
	if err != nil {
		r.problems = condition.BootRefreshFailed.New("error", sanitize.Line(err.Error())).List()
	}
	return controller.Result{Conditions: r.problems}, nil
}

// isRolloutDone reports whether the site has finished its rollout, if it has had one, and no node is restarting.
func isRolloutDone(s *site.Snapshot) bool {
	if !s.IsFounded() || len(s.RolloutState.Leases) > 0 { // a copy of the ledger that is being repaired is empty
		return false
	}
	return rollout.Status(s.Rollout(time.Now())).Phase == rollout.PhaseDone
}
