package restart

import (
	"context"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

const (
	// peerDiscoveryDelay is how long an agent observes its peers before it acts on a lease.
	peerDiscoveryDelay = 5 * time.Second
	// hookRetryInterval is the pause after the restart hook has failed.
	hookRetryInterval = time.Minute
	// leadershipTransferTimeout bounds one attempt to transfer the ledger's leadership.
	leadershipTransferTimeout = 10 * time.Second
	// vipHandoverTimeout bounds the wait until another master holds the virtual IP.
	vipHandoverTimeout = 15 * time.Second
	// handoverRetryInterval is the pause between two attempts of a shutdown's handover.
	handoverRetryInterval = 250 * time.Millisecond
)

// preparation is the progress of the preparation under one lease. It is not persisted: a new agent prepares again.
type preparation struct {
	fence    uint64
	start    time.Time
	hookDone bool
	drain    drainProgress
}

// prepareReboot runs the restart hook, drains the node and moves leadership away. It returns what the reboot waits for.
func (c *Controller) prepareReboot(ctx context.Context, s *site.Snapshot) condition.Condition {
	isRollback := s.Rollout(time.Now()).IsRollback(string(s.Self))
	if isRollback && rollout.YieldsToRollback(c.postponed.reason) {
		c.postponed = postponement{}
	}
	if wait := c.postponement(); !wait.IsZero() {
		return wait
	}
	if time.Since(c.JoinedAt) < peerDiscoveryDelay {
		return condition.TypeRestartPending.Pending("The reboot is waiting until the agent has discovered its peers.")
	}
	if failure := c.runHook(ctx, s, isRollback); !failure.IsZero() {
		return failure
	}
	isProvisional := s.RolloutState.Leases[string(s.Self)].Provisional
	if isProvisional {
		c.preparation.drain.KeepsLastReplicas = true
	} else {
		c.preparation.drain.ReleaseLastReplicas(time.Now())
	}
	if wait := c.drain(ctx, s, isRollback); !wait.IsZero() {
		return wait
	}
	if isProvisional {
		return condition.RestartAwaitsWorkloads.New()
	}
	if err := c.moveLeadership(ctx, s); err != nil {
		return condition.TypeRestartPending.Pending(
			"The reboot is waiting until another master has become the coordinator: {error}.", "error", err)
	}
	return condition.Condition{}
}

// HandOver moves the virtual IP and the leadership of the ledger and of etcd to other masters, for a shutdown. That cannot
// be postponed like a reboot, so HandOver gives up after vipHandoverTimeout. It is safe for concurrent use.
func (c *Controller) HandOver(ctx context.Context, s *site.Snapshot) error {
	ctx, cancel := context.WithTimeout(ctx, vipHandoverTimeout)
	defer cancel()
	for {
		err := c.moveLeadership(ctx, s)
		isDone := err == nil && !c.VIP.IsHandingOver(s)
		if isDone || process.Sleep(ctx, handoverRetryInterval) != nil {
			return err
		}
	}
}

// moveLeadership transfers the leadership of the ledger, and then of etcd, if this node has it.
func (c *Controller) moveLeadership(ctx context.Context, s *site.Snapshot) error {
	if c.Raft.IsLeader() && len(c.Raft.Voters()) > 1 {
		ctx, cancel := context.WithTimeout(ctx, leadershipTransferTimeout)
		defer cancel()
		if err := c.Raft.TransferLeadership(ctx, ""); err != nil {
			return err
		}
	}
	if s.IsMaster() && s.State.UsesEtcd() {
		_ = c.Etcd.MoveLeader(ctx) // if it fails, writes pause for one election
	}
	return nil
}

// runHook runs the restart hook once under each lease, and returns its failure. That is a postponement, so the
// coordinator takes the lease back. A rollback, or a change that skips the gates, goes ahead regardless.
func (c *Controller) runHook(ctx context.Context, s *site.Snapshot, isRollback bool) condition.Condition {
	if c.preparation.hookDone || !c.hookFailure.IsZero() {
		return c.hookFailure
	}
	c.tryHook(ctx)
	mayFail := s.RolloutState.SkipsGates || isRollback
	if mayFail && !c.hookFailure.IsZero() {
		c.Event("reboot", "the restart hook failed, but this reboot does not wait for it", c.hookFailure.Args["error"])
		c.hookFailure = condition.Condition{}
	}
	c.preparation.hookDone = c.hookFailure.IsZero()
	return c.hookFailure
}

// retryHook retries a failed hook without a lease, but only when the node could reboot: not outside the window, for
// example. It forgets the failure once no reboot waits for it.
func (c *Controller) retryHook(ctx context.Context, s *site.Snapshot) {
	if _, isLeased := s.RolloutState.Leases[string(s.Self)]; isLeased || c.hookFailure.IsZero() {
		return
	}
	view := s.Rollout(time.Now())
	for _, m := range view.Machines {
		if m.ID == string(s.Self) {
			m.Postponement = c.postponement() // without the hook's failure
		}
	}
	switch isDue, isPending := view.GatedReboots()[string(s.Self)]; {
	case !isPending, s.RolloutState.SkipsGates:
		c.hookFailure = condition.Condition{}
	case isDue && time.Since(c.hookTriedAt) >= hookRetryInterval:
		c.tryHook(ctx)
	}
}

func (c *Controller) tryHook(ctx context.Context) {
	c.hookFailure = condition.Condition{}
	if err := c.Host.RunRestartHook(ctx); err != nil {
		c.hookFailure = condition.RestartHookFailed.New("error", err)
	}
	c.hookTriedAt = time.Now()
}
