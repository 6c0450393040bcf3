package restart

import (
	"context"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

const (
	// overrideTimeout is how long the coordinator has to override the budgets after the drain timeout.
	overrideTimeout = 20 * time.Second
	// postponementDuration is how long a node declines a lease for a reboot after a budget has held one up.
	postponementDuration = 5 * time.Minute
)

// Drainer moves pods off this node; *kubernetes.NodeDrainer implements it.
type Drainer interface {
	// Cordon cordons the node, and returns the pods that a PodDisruptionBudget protects.
	Cordon(ctx context.Context, s *site.Snapshot) ([]admin.ProtectedPod, error)
	// Drain evicts the node's pods and returns what it waits for. It sets *startedAt on the first call.
	Drain(ctx context.Context, s *site.Snapshot, startedAt *time.Time) condition.Condition
	// Uncordon is cheap if the node is not cordoned.
	Uncordon(ctx context.Context, s *site.Snapshot) error
}

// drainProgress is the progress of the drain under one lease. Each time is zero until that has happened.
type drainProgress struct {
	cordonedAt, evictionStart, timedOutAt time.Time
	protected                             []admin.ProtectedPod
}

// drain returns what the drain waits for. It evicts nothing until the budgets allow every eviction, so an attempt that is
// postponed usually disrupts no application. They can close again as pods leave, so they also have the last word.
func (c *Controller) drain(ctx context.Context, s *site.Snapshot) condition.Condition {
	d := &c.preparation.drain
	if c.ignoresBudgets.Load() {
		return c.Pods.Drain(ctx, s, &d.evictionStart)
	}
	if d.cordonedAt.IsZero() {
		d.cordonedAt = time.Now()
	}
	// A failed check changes nothing. If all of them fail, the reboot goes ahead, because it may repair Kubernetes.
	if protected, err := c.Pods.Cordon(ctx, s); err == nil || len(protected) > 0 {
		d.protected = protected
	}
	if len(d.protected) == 0 {
		d.timedOutAt = time.Time{}
		return c.Pods.Drain(ctx, s, &d.evictionStart)
	}
	if !d.evictionStart.IsZero() {
		if wait := c.Pods.Drain(ctx, s, &d.evictionStart); !wait.IsZero() {
			return wait
		}
	}
	return c.awaitBudget(s.Settings.DrainTimeout)
}

// awaitBudget waits for the timeout, then for the coordinator's override, and then postpones the reboot.
func (c *Controller) awaitBudget(timeout rollout.DrainTimeout) condition.Condition {
	d := &c.preparation.drain
	args := []any{"pod", d.protected[0].Name, "budget", d.protected[0].Budget}
	if time.Since(d.cordonedAt) < timeout.Limit() {
		return condition.DrainAwaitsBudget.New(args...)
	}
	if d.timedOutAt.IsZero() {
		d.timedOutAt = time.Now()
	}
	if timeout != rollout.DrainTimeoutOff && time.Since(d.timedOutAt) < overrideTimeout {
		return condition.DrainTimedOut.New(args...)
	}
	*d = drainProgress{}
	c.postponed, c.postponedAt = condition.RebootPostponed.New(args...), time.Now()
	c.Event("reboot", "the reboot was postponed", c.postponed.String())
	return c.postponed
}

// postponement returns why the node declines to reboot now, if it does. The coordinator then takes its lease back.
func (c *Controller) postponement() condition.Condition {
	if c.ignoresBudgets.Load() || time.Since(c.postponedAt) >= postponementDuration {
		return condition.Condition{}
	}
	return c.postponed
}

// budgetProblem returns the postponement, or else wait if the drain is waiting for a budget.
func (c *Controller) budgetProblem(wait condition.Condition) condition.Condition {
	if wait.Code == condition.DrainAwaitsBudget || wait.Code == condition.DrainTimedOut {
		return wait
	}
	return c.postponement()
}
