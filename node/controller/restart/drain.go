package restart

import (
	"context"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/backoff"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

const (
	// overrideTimeout is how long a drain that only budgets hold up goes on after its timeout. In that time the
	// coordinator overrides them, or a storage operator detaches the volumes of the last pod that left.
	overrideTimeout = 30 * time.Second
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
	// Drain evicts the node's pods and returns what it waits for. After its timeout, it no longer waits for budgets.
	Drain(ctx context.Context, s *site.Snapshot, state *admin.DrainState) condition.Condition
	// Uncordon is cheap if the node is not cordoned.
	Uncordon(ctx context.Context, s *site.Snapshot) error
	// ReplicasStarting reports whether the pods of the node's local volumes are not ready yet.
	ReplicasStarting(ctx context.Context, s *site.Snapshot) bool
}

// drainProgress is the progress of the drain under one lease.
type drainProgress struct {
	admin.DrainState

	timedOutAt time.Time // zero unless the drain has timed out, and nothing but budgets holds it up
}

// postponement is the last time that a budget or a failed drain held up a reboot.
type postponement struct {
	reason   condition.Condition
	start    time.Time
	duration time.Duration
}

// drain returns what the drain waits for. If budgets outlast it, the node waits for the coordinator's override, and then
// postpones the reboot. An overridden pod resumes the drain, because other budgets may open once it is gone.
func (c *Controller) drain(ctx context.Context, s *site.Snapshot, isRollback bool) condition.Condition {
	d, timeout := &c.preparation.drain, s.Settings.DrainTimeout
	d.IsRollback = isRollback
	d.MustSucceed = !isRollback && !c.ignoresBudgets()
	wait := c.Pods.Drain(ctx, s, &d.DrainState)
	if wait.Code == condition.DrainFailed {
		return c.postpone(wait, timeout)
	}
	if !wait.IsZero() || len(d.Protected) == 0 || c.ignoresBudgets() {
		d.timedOutAt = time.Time{}
		return wait
	}
	for _, p := range d.Protected {
		if p.IsJob { // the node stays anyway, so the coordinator must not delete the other pods
			return c.postpone(condition.RebootAwaitsJob.New("pod", p.Name, "budget", p.Budget), timeout)
		}
	}
	if d.timedOutAt.IsZero() {
		d.timedOutAt = time.Now()
	}
	p := d.Protected[0]
	if timeout != rollout.DrainTimeoutOff && time.Since(d.timedOutAt) < overrideTimeout {
		return condition.DrainTimedOut.New("pod", p.Name, "budget", p.Budget)
	}
	return c.postpone(condition.RebootPostponed.New("pod", p.Name, "budget", p.Budget), timeout)
}

// postpone gives up the drain until later, and returns reason.
func (c *Controller) postpone(reason condition.Condition, timeout rollout.DrainTimeout) condition.Condition {
	c.preparation.drain = drainProgress{}
	c.postponed = postponement{
		reason: reason, start: time.Now(),
		duration: backoff.Policy{Min: 2 * timeout.Limit(), Max: maxPostponement * timeout.Limit()}.Next(c.postponed.duration),
	}
	c.Event("reboot", "the reboot was postponed by "+c.postponed.duration.String(), reason.String())
	return reason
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
