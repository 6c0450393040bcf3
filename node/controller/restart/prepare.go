package restart

import (
	"context"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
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
)

// preparation is the progress of the preparation under one lease. It is not persisted: a new agent prepares again.
type preparation struct {
	fence        uint64
	start        time.Time
	hookDone     bool
	hookFailure  condition.Condition
	hookFailedAt time.Time
	drain        drainProgress
}

// prepareReboot runs the restart hook, drains the node and moves leadership away. It returns what the reboot waits for.
func (c *Controller) prepareReboot(ctx context.Context, s *site.Snapshot) condition.Condition {
	if wait := c.postponement(); !wait.IsZero() {
		return wait
	}
	if time.Since(c.JoinedAt) < peerDiscoveryDelay {
		return condition.RestartAwaitsPeers.New()
	}
	if needsTiebreakerHandover(s.State, s.Self) {
		return condition.RestartAwaitsTiebreaker.New()
	}
	if failure := c.runHook(ctx); !failure.IsZero() {
		return failure
	}
	if wait := c.drain(ctx, s); !wait.IsZero() {
		return wait
	}
	if s.RolloutState.Leases[string(s.Self)].Provisional {
		return condition.RestartAwaitsWorkloads.New()
	}
	if c.Raft.IsLeader() && len(c.Raft.Voters()) > 1 {
		ctx, cancel := context.WithTimeout(ctx, leadershipTransferTimeout)
		defer cancel()
		if err := c.Raft.TransferLeadership(ctx, ""); err != nil {
			return condition.RestartAwaitsLeader.New("error", err)
		}
	}
	if s.State.Roles[s.Self].IsMaster() && s.State.UsesEtcd() {
		_ = c.Etcd.MoveLeader(ctx) // if it fails, writes pause for one election
	}
	return condition.Condition{}
}

// needsTiebreakerHandover reports whether rebooting this node would cost a two-master site its quorum, because the node
// stores the tiebreaker's vote or the tiebreaker is not an etcd member yet.
func needsTiebreakerHandover(state roles.State, self roles.NodeID) bool {
	tiebreaker := state.Tiebreaker
	if tiebreaker == nil || tiebreaker.StoreNode == "" || len(state.Masters()) != 2 {
		return false
	}
	lacksEtcdMember := state.UsesEtcd() && tiebreaker.EtcdMember == ""
	return tiebreaker.StoreNode == self || lacksEtcdMember
}

// runHook runs the restart hook until it has succeeded once, and returns its last failure until then.
func (c *Controller) runHook(ctx context.Context) condition.Condition {
	p := &c.preparation
	if p.hookDone || time.Since(p.hookFailedAt) < hookRetryInterval {
		return p.hookFailure
	}
	if err := c.Host.RunRestartHook(ctx); err != nil {
		p.hookFailure, p.hookFailedAt = condition.RestartHookFailed.New("error", err), time.Now()
	} else {
		p.hookFailure, p.hookDone = condition.Condition{}, true
	}
	return p.hookFailure
}
