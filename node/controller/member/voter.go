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

// Info implements [controller.Controller].
func (*VoterController) Info() controller.Info {
	return controller.Info{
		Name: "voter", Scope: controller.Member, Period: 10 * time.Second,
		Description: "Runs a Raft voter on the node while it is a master.",
	}
}

// IsIdle implements [controller.Idler].
func (c *VoterController) IsIdle(s *site.Snapshot) bool {
	return slices.Contains(s.State.Voters(), s.Self) == c.Raft.Status().Voter
}

// Reconcile implements [controller.Controller].
func (c *VoterController) Reconcile(_ context.Context, s *site.Snapshot) (condition.List, error) {
	if !s.IsFounded() {
		return nil, nil // the founding masters vote before there is a role
	}
	wanted := slices.Contains(s.State.Voters(), s.Self)
	if wanted == c.Raft.Status().Voter {
		return nil, nil
	}
	if !wanted && !roles.IsRemoved(s.View, s.Self) && c.Raft.InRaftConfig() {
		return nil, nil
	}
	if wanted && lacksCoordinatorSecrets(s) {
		return condition.VoterAwaitsSecrets.New().List(), nil
	}
	if err := c.Raft.SetVoter(wanted); err != nil {
		return nil, err
	}
	what := "this node became a ledger voter"
	if !wanted {
		what = "this node is no longer a ledger voter"
	}
	c.Event("ledger", what, "")
	return nil, nil
}

// lacksCoordinatorSecrets reports whether the masters have a secret that is not sealed to this new master yet. Only the
// coordinator seals these, so a node that was elected without them would never get them.
func lacksCoordinatorSecrets(s *site.Snapshot) bool {
	self, err := site.PeerOf(s.Self)
	if err != nil || !s.State.Roles[s.Self].IsMaster() {
		return false
	}
	lacks := func(name string) bool { return secrets.IsUnreadable(s.View, name, self) }
	return lacks(roles.SecretDiskKeyNames) || (s.State.Policy.Kubernetes && lacks(roles.SecretServerToken))
}

// LeaderHandover transfers the leadership to another master while this node cannot write to its disk. Raft's log is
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

// handoverTimeout limits one attempt.
const handoverTimeout = 10 * time.Second

// Info implements [controller.Controller].
func (*LeaderHandover) Info() controller.Info {
	return controller.Info{
		Name: "leader-handover", Scope: controller.Member, Period: 5 * time.Second, Input: controller.PartialSnapshot,
		Description: "Retries failed ledger writes, and transfers the leadership while the node cannot write.",
	}
}

// IsIdle implements [controller.Idler].
func (h *LeaderHandover) IsIdle(*site.Snapshot) bool {
	status := h.Raft.Status()
	return !status.Voter && status.WriteErr == nil
}

// Reconcile implements [controller.Controller].
func (h *LeaderHandover) Reconcile(ctx context.Context, s *site.Snapshot) (condition.List, error) {
	h.Raft.RetryWrite()
	status := h.Raft.Status()
	if status.WriteErr == nil || !h.Raft.IsLeader() || len(status.Voters) < 2 {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, handoverTimeout)
	defer cancel()
	// Rotate the target, or two masters with full disks would pass the leadership back and forth forever.
	others := slices.DeleteFunc(slices.Clone(status.Voters), func(id peer.ID) bool { return site.NodeID(id) == s.Self })
	h.attempts++
	if err := h.Raft.TransferLeadership(ctx, others[h.attempts%len(others)]); err != nil {
		return nil, fmt.Errorf("this node cannot write to its ledger (%w), and the leadership transfer failed: %w",
			status.WriteErr, err)
	}
	h.Event("coordinator", "this node transferred the ledger leadership", status.WriteErr.Error())
	return nil, nil
}
