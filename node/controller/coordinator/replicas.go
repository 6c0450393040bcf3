package coordinator

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// maxReplicasInterval is the time between two checks of the replicas in a site that does not change.
const maxReplicasInterval = 10 * time.Minute

// Replicas keeps cluster DNS on two nodes, and spreads the replicas that a drain or a failover has left on one. It does
// not scale Traefik: each replica can read all Secrets, and each change to its chart runs a job with cluster-admin rights.
type Replicas struct {
	Cluster interface {
		ReplicateCoreDNS(ctx context.Context) error
		Spread(ctx context.Context, onlyDNS bool) (evicted bool, err error)
	}

	checks recheck
}

// Reconcile implements [controller.Reconciler].
func (r *Replicas) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	if !r.checks.isDue(s, maxReplicasInterval) {
		return controller.Result{}, nil
	}
	err := r.Cluster.ReplicateCoreDNS(ctx)
	if r.checks.shape.restarting {
		return controller.Result{}, err
	}
	evicted, spreadErr := r.Cluster.Spread(ctx, !maySpread(s.Rollout(time.Now())))
	if evicted {
		r.checks = recheck{}
	}
	return controller.Result{}, errors.Join(err, spreadErr)
}

// maySpread reports whether the window is open, and no restart or trial is about to move the users' pods again.
func maySpread(view rollout.Input) bool {
	phase, mode := rollout.Status(view).Phase, view.State.Application.Mode
	isOver := phase == rollout.PhaseDone || phase == rollout.PhaseHalted
	isDeploying := mode == rollout.ModeTrial || mode == rollout.ModeRollback
	hasRequest := slices.ContainsFunc(view.Machines, func(m *rollout.Machine) bool { return m.Alive && !m.Request.IsZero() })
	isBusy := isDeploying || hasRequest || !view.BlockedReason.IsZero()
	return isOver && !isBusy && view.Deferral().IsZero()
}
