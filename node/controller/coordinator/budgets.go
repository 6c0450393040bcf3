package coordinator

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// BudgetOverride deletes the pods that hold up a drain after its timeout, if no other node has a replica of them. The
// node reports the timeout once its other pods have left. If it lies, it gains nothing, because a kubelet may delete its
// own pods despite their PodDisruptionBudget.
type BudgetOverride struct {
	controller.Env

	Cluster interface {
		OverrideBudgets(ctx context.Context, node string) (deleted []string, err error)
	}
}

// budgetInterval is the time between two attempts while a node holds a lease.
const budgetInterval = 5 * time.Second

// Reconcile implements [controller.Reconciler].
func (b *BudgetOverride) Reconcile(ctx context.Context, s *site.Snapshot) (_ controller.Result, errs error) {
	if s.Settings.DrainTimeout == rollout.DrainTimeoutOff || len(s.RolloutState.Leases) == 0 {
		return controller.Result{}, nil
	}
	for holder, lease := range s.RolloutState.Leases {
		id := roles.NodeID(holder)
		if f, _ := s.LiveFacts(id); lease.Started || f.BudgetProblem.Code != condition.DrainTimedOut {
			continue
		}
		deleted, err := b.Cluster.OverrideBudgets(ctx, s.State.Names[id])
		if len(deleted) > 0 {
			b.Event("reboot", "overrode a PodDisruptionBudget to drain "+s.State.DisplayName(id),
				"no other node has a replica of "+strings.Join(deleted, ", "))
		}
		errs = errors.Join(errs, err)
	}
	return controller.Result{Next: budgetInterval}, errs
}
