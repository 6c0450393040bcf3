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

// BudgetOverride resumes a drain that has timed out on the PodDisruptionBudget of an application's only replica. The node
// reports that once its other pods have left. If it lies, it gains nothing, because a kubelet may delete its own pods.
type BudgetOverride struct {
	controller.Env

	K3s     K3s
	Cluster interface {
		OverrideBudgets(ctx context.Context, node string) (deleted []string, err error)
	}
}

// Info implements [controller.Controller].
func (*BudgetOverride) Info() controller.Info {
	return controller.Info{
		Name: "budget-override", Scope: controller.Coordinator, Period: 5 * time.Second, MinInterval: 2 * time.Second,
		Description: "Deletes the pods that hold up a drain after its timeout, if no other node has a replica of them.",
	}
}

// IsIdle implements [controller.Idler].
func (*BudgetOverride) IsIdle(s *site.Snapshot) bool { return len(s.RolloutState.Leases) == 0 }

// Reconcile implements [controller.Controller].
func (b *BudgetOverride) Reconcile(ctx context.Context, s *site.Snapshot) (_ condition.List, errs error) {
	if s.Settings.DrainTimeout == rollout.DrainTimeoutOff || !b.K3s.State().Serving {
		return nil, nil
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
	return nil, errs
}
