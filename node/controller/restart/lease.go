package restart

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// LeaseClient is this node's part in who may be away. Whatever takes the machine, or a master's Kubernetes, away from the site
// without a rollout asks here: a restart that a person wants, and a restart of K3s for its settings, its token or its
// certificates. The node says in its facts what it asks for, and the coordinator gives it its turn.
type LeaseClient struct {
	Ledger site.Proposer
	// Request is what this machine asks for, and the fence of the turn in which this boot ends, 0 while it goes on.
	Request func() (rollout.RestartRequest, uint64)
	// ConfigApplied tells whether this machine has done what a turn for a configuration was for.
	ConfigApplied func(fence uint64) bool
	// AssessmentPassed tells that the image which runs and the configuration are good, or that none was tried.
	AssessmentPassed func() bool
	// Decisions returns what was decided last, and its meaning.
	Decisions func() (decisions.View, roles.State, error)
	Self      roles.NodeID
	Changed   func()

	k3sRequested atomic.Bool // K3s on this master waits for its turn
	k3sStable    atomic.Bool // it has served for a while
}

// WaitReason says what a restart of this node, or of its K3s, waits for; "" if only for the coordinator.
func (c *LeaseClient) WaitReason(s *site.Snapshot) string {
	view := s.Rollout(time.Now())
	for _, m := range view.Machines {
		if m.ID == string(c.Self) { // it may have been asked just now
			m.Request = c.currentRequest()
		}
	}
	return rollout.RequestWaitReason(view, string(c.Self)).Report(view.Name).Text()
}

// Begin commits that this machine restarts in its turn, or that its K3s does, and that no master is replaced meanwhile.
// It has not begun when the turn was taken back, or somebody else has written the record.
func (c *LeaseClient) Begin(ctx context.Context, s *site.Snapshot, lease rollout.Lease) (begun bool, err error) {
	begun, err = s.CommitRollout(ctx, c.Ledger, rollout.BeginRestart{ID: string(c.Self), Fence: lease.Fence})
	if errors.Is(err, ledger.ErrRefused) {
		return false, nil
	}
	return begun, err
}

// SetK3sRequested tells the site whether K3s on this master waits for its turn.
func (c *LeaseClient) SetK3sRequested(requested bool) {
	if c.k3sRequested.Swap(requested) != requested {
		c.Changed()
	}
}

// IsK3sRequested tells whether it does. The machine restarts after it.
func (c *LeaseClient) IsK3sRequested() bool { return c.k3sRequested.Load() }

// SetK3sStable records whether K3s on this master has served for a while, and returns the previous value.
func (c *LeaseClient) SetK3sStable(stable bool) (was bool) { return c.k3sStable.Swap(stable) }

// IsK3sStable reports whether K3s on this master has served for a while.
func (c *LeaseClient) IsK3sStable() bool { return c.k3sStable.Load() }

func (c *LeaseClient) currentRequest() rollout.RestartRequest {
	if c.k3sRequested.Load() { // first, for it never waits for an image
		return rollout.RestartRequest{Subject: rollout.K3sRestart()}
	}
	req, _ := c.Request()
	return req
}

// Facts are what the coordinator needs to know of this node's restarts: what it asks for, and the fence of the turn from
// which it has returned. well says that the node is healthy in its role.
func (c *LeaseClient) Facts(healthy bool) (req rollout.RestartRequest, completed uint64) {
	_, rebootFence := c.Request()
	req = c.currentRequest()
	if !healthy && req.Kind != rollout.KindK3sRestart { // K3s gets no better before that restart
		return req, 0
	}
	// The turn is read before K3s is asked for, which counts as away from before the decision says so.
	view, state, err := c.Decisions()
	lease := site.LeaseOf(view, c.Self)
	// This boot has returned from a turn in which it did not begin. A restart of K3s alone tries no image.
	returned := lease.Kind == rollout.KindK3sRestart || lease.Kind == rollout.KindReboot && rebootFence != lease.Fence && c.AssessmentPassed() ||
		lease.Kind == rollout.KindConfiguration && c.ConfigApplied(lease.Fence)
	if err == nil && lease.Started && returned && c.isK3sRecovered(state) {
		return req, lease.Fence
	}
	return req, 0
}

// isK3sRecovered tells whether nobody has to wait for K3s on this node.
func (c *LeaseClient) isK3sRecovered(state roles.State) bool {
	return c.IsK3sStable() || !state.Policy.Kubernetes || !state.Roles[c.Self].IsMaster()
}
