package member

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/secrets"
	"github.com/muster-edge/muster/roles"
)

// VoterController runs a Raft voter on this node while it is a master, and stops it once the other voters have removed
// it. A node that was removed from the site stops its voter immediately. If it became the coordinator, it could not
// admit any node, because members communicate only with members.
type VoterController struct {
	controller.Env

	Raft VoterLedger
}

// VoterLedger is the part of the ledger that [VoterController] needs. *ledger.Ledger implements it.
type VoterLedger interface {
	Status() ledger.Status
	InRaftConfig() bool
	SetVoter(bool) error
}

// Reconcile implements [controller.Reconciler].
func (c *VoterController) Reconcile(_ context.Context, s *site.Snapshot) (controller.Result, error) {
	if !s.IsFounded() {
		return controller.Result{}, nil // the founding masters vote before there is a role
	}
	wanted := slices.Contains(s.State.Voters(), s.Self)
	if wanted == c.Raft.Status().Voter {
		return controller.Result{}, nil
	}
	if !wanted && !roles.IsRemoved(s.View, s.Self) && c.Raft.InRaftConfig() {
		return controller.Result{Next: pollInterval}, nil
	}
	if wanted && lacksServerToken(s) {
		waiting := condition.TypeRoleChanging.Pending(
			"The master will become a ledger voter once the coordinator has encrypted the masters' secrets for it.").List()
		return controller.Result{Conditions: waiting, Next: pollInterval}, nil
	}
	if err := c.Raft.SetVoter(wanted); err != nil {
		return controller.Result{Next: pollInterval}, err
	}
	what := "this node became a ledger voter"
	if !wanted {
		what = "this node is no longer a ledger voter"
	}
	c.Event("ledger", what, "")
	return controller.Result{}, nil
}

// lacksServerToken reports whether the server token is not sealed to this new master yet. Only the
// coordinator seals it, so a node that was elected without it would never get it.
func lacksServerToken(s *site.Snapshot) bool {
	self, err := site.PeerOf(s.Self)
	if err != nil || !s.IsMaster() {
		return false
	}
	return s.State.Policy.Kubernetes && secrets.IsUnreadable(s.View, roles.SecretServerToken, self)
}

// LeaderHandover retries failed ledger writes, and transfers the leadership while the node cannot write. Raft's log is
// preallocated, so a leader with a full disk would keep leading without being able to act on its decisions.
type LeaderHandover struct {
	controller.Env

	Raft HandoverLedger

	attempts int
}

// HandoverLedger is the part of the ledger that [LeaderHandover] needs. *ledger.Ledger implements it.
type HandoverLedger interface {
	RetryWrite()
	IsLeader() bool
	Status() ledger.Status
	TransferLeadership(ctx context.Context, to peer.ID) error
}

const (
	// handoverTimeout limits one attempt.
	handoverTimeout = 10 * time.Second
	// handoverInterval is the time between two checks on a voter, or after a failed write.
	handoverInterval = 5 * time.Second
)

// Reconcile implements [controller.Reconciler].
func (h *LeaderHandover) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	h.Raft.RetryWrite()
	status := h.Raft.Status()
	var result controller.Result
	if status.Voter || status.WriteErr != nil {
		result.Next = handoverInterval
	}
	if status.WriteErr == nil || !h.Raft.IsLeader() || len(status.Voters) < 2 {
		return result, nil
	}
	ctx, cancel := context.WithTimeout(ctx, handoverTimeout)
	defer cancel()
	// Rotate the target, or two masters with full disks would pass the leadership back and forth forever.
	others := slices.DeleteFunc(slices.Clone(status.Voters), func(id peer.ID) bool { return site.NodeID(id) == s.Self })
	h.attempts++
	if err := h.Raft.TransferLeadership(ctx, others[h.attempts%len(others)]); err != nil {
		return result, fmt.Errorf("this node cannot write to its ledger (%w), and the leadership transfer failed: %w",
			status.WriteErr, err)
	}
	h.Event("coordinator", "this node transferred the ledger leadership", status.WriteErr.Error())
	return result, nil
}
