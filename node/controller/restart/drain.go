package restart

import (
	"context"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

const (
	// overrideTimeout is how long the coordinator has to override the budgets after the drain timeout.
	overrideTimeout = 20 * time.Second
	// budgetCheckTimeout is how long a node tries to learn its budgets. Then it proceeds, because the reboot may be
	// what repairs Kubernetes.
	budgetCheckTimeout = 30 * time.Second
	// maxPostponement limits a postponement, in drain timeouts. It starts at two and doubles, so that nodes that are
	// held up cannot pass the lease among themselves forever.
	maxPostponement = 32
	// maxReplicaWait keeps the wait for replicas within the time that the coordinator allows for a restart.
	maxReplicaWait = 4 * time.Minute
	// ignoreBudgetsDuration is how long `muster node reboot --ignore-budgets` applies.
	ignoreBudgetsDuration = time.Hour
)

// Drainer moves pods off this node; *kubernetes.NodeDrainer implements it.
type Drainer interface {
	// Cordon cordons the node, and returns the pods that a PodDisruptionBudget protects.
	Cordon(ctx context.Context, s *site.Snapshot) ([]admin.ProtectedPod, error)
	// Drain evicts the node's pods and returns what it waits for. It sets *startedAt on the first call.
	Drain(ctx context.Context, s *site.Snapshot, startedAt *time.Time) condition.Condition
	// Uncordon is cheap if the node is not cordoned.
	Uncordon(ctx context.Context, s *site.Snapshot) error
	// ReplicasStarting reports whether the pods of the node's local volumes are not ready yet.
	ReplicasStarting(ctx context.Context, s *site.Snapshot) bool
}

// drainProgress is the progress of the drain under one lease. Each time is zero until that has happened.
type drainProgress struct {
	cordonedAt, evictionStart, timedOutAt time.Time
	protected                             []admin.ProtectedPod
	checked                               bool // protected comes from the API server
}

// postponement is the last time that a budget held up a reboot.
type postponement struct {
	reason   condition.Condition
	start    time.Time
	duration time.Duration
}

// drain returns what the drain waits for. It evicts nothing until the budgets allow every eviction, so an attempt that is
// postponed usually disrupts no application. They can close again as pods leave, so they also have the last word.
func (c *Controller) drain(ctx context.Context, s *site.Snapshot) condition.Condition {
	d := &c.preparation.drain
	if c.ignoresBudgets() {
		return c.Pods.Drain(ctx, s, &d.evictionStart)
	}
	if d.cordonedAt.IsZero() {
		d.cordonedAt = time.Now()
	}
	switch protected, err := c.Pods.Cordon(ctx, s); {
	case err == nil || len(protected) > 0:
		d.protected = protected
		d.checked = true
	case !d.checked && time.Since(d.cordonedAt) < budgetCheckTimeout:
		return condition.DrainFailed.New("error", sanitize.Line(err.Error()))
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
	p := d.protected[0]
	if time.Since(d.cordonedAt) < timeout.Limit() {
		return condition.DrainAwaitsBudget.New("pod", p.Name, "budget", p.Budget)
	}
	if d.timedOutAt.IsZero() {
		d.timedOutAt = time.Now()
	}
	if timeout != rollout.DrainTimeoutOff && time.Since(d.timedOutAt) < overrideTimeout {
		return condition.DrainTimedOut.New("pod", p.Name, "budget", p.Budget)
	}
	*d = drainProgress{}
	c.postponed = postponement{
		reason: condition.RebootPostponed.New("pod", p.Name, "budget", p.Budget), start: time.Now(),
		duration: min(2*max(c.postponed.duration, timeout.Limit()), maxPostponement*timeout.Limit()),
	}
	c.Event("reboot", "the reboot was postponed by "+c.postponed.duration.String(), c.postponed.reason.String())
	return c.postponed.reason
}

// postponement returns why the node declines to reboot now, if it does. The coordinator then takes its lease back.
func (c *Controller) postponement() condition.Condition {
	if c.ignoresBudgets() || time.Since(c.postponed.start) >= c.postponed.duration {
		return condition.Condition{}
	}
	return c.postponed.reason
}

func (c *Controller) ignoresBudgets() bool {
	since := c.budgetsIgnoredAt.Load()
	return since != nil && time.Since(*since) < ignoreBudgetsDuration
}

// budgetProblem returns the postponement, or else wait if the drain is waiting for a budget.
func (c *Controller) budgetProblem(wait condition.Condition) condition.Condition {
	if wait.Code == condition.DrainAwaitsBudget || wait.Code == condition.DrainTimedOut {
		return wait
	}
	return c.postponement()
}

// awaitsReplicas reports whether the node keeps its lease after a reboot, because its replicas are still starting.
// Budgets do not always hold the next node back: during a switchover, those of CloudNativePG count the new primary as a
// replica, and do not select the old one. The drain timeout limits the wait, because the application may be broken.
func (c *Controller) awaitsReplicas(ctx context.Context, s *site.Snapshot, current state) bool {
	hasReported := c.currentStatus().completed == current.Fence
	isOverdue := time.Since(c.healthySince) >= min(s.Settings.DrainTimeout.Limit(), maxReplicaWait)
	if current.Subject.Kind == rollout.KindK3sRestart || hasReported || isOverdue {
		return false
	}
	return c.Pods.ReplicasStarting(ctx, s)
}
