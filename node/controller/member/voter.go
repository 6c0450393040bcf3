package member

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
)

// VoterController makes this node a voter when it is a master, and none when it is not and the other voters have let it go. One
// that is no member leaves at once: as coordinator it could let nobody in, since members talk to members only.
type VoterController struct {
	Ledger VoterLedger
	Event  func(kind, what, reason string)
}

// VoterLedger is what of the ledger it needs; *ledger.Ledger is one.
type VoterLedger interface {
	Status() ledger.Status
	InRaftConfig() bool
	SetVoter(bool) error
}

// Run takes the seat or leaves it.
func (c *VoterController) Run(_ context.Context, s *site.Snapshot) ([]string, error) {
	if !s.IsFounded() {
		return nil, nil // the founding masters vote before there is a role
	}
	wanted := slices.Contains(s.State.Voters(), s.Self)
	if wanted == c.Ledger.Status().Voter || !wanted && !roles.IsRemoved(s.View, s.Self) && c.Ledger.InRaftConfig() {
		return nil, nil
	}
	if tiebreaker := s.State.Tiebreaker; wanted && tiebreaker.IsAssigned() && !tiebreaker.Stored && len(s.State.Masters()) == 2 {
		return []string{"this master votes on decisions once there is a third vote"}, nil
	}
	if err := c.Ledger.SetVoter(wanted); err != nil {
		return nil, err
	}
	what := "this node votes on decisions"
	if !wanted {
		what = "this node votes no more"
	}
	c.Event("ledger", what, "")
	return nil, nil
}

// LeaderHandover gives the office of coordinator to another master while this node cannot write: Raft's log has room that was
// set aside, so a leader with a full disk goes on leading, and could not carry out what it decides (history S9).
type LeaderHandover struct {
	Ledger HandoverLedger
	Event  func(kind, what, reason string)

	attempts int
}

// HandoverLedger is what of the ledger it needs; *ledger.Ledger is one.
type HandoverLedger interface {
	RetryWrite()
	IsLeader() bool
	Status() ledger.Status
	TransferLeadership(ctx context.Context, to peer.ID) error
}

// handoverTimeout bounds one try.
const handoverTimeout = 10 * time.Second

// Run hands over if need be.
func (h *LeaderHandover) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	h.Ledger.RetryWrite()
	status := h.Ledger.Status()
	if status.WriteErr == nil || !h.Ledger.IsLeader() || len(status.Voters) < 2 {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, handoverTimeout)
	defer cancel()
	// By turns: two with full disks would hand it to each other for ever.
	others := slices.DeleteFunc(slices.Clone(status.Voters), func(id peer.ID) bool { return site.NodeID(id) == s.Self })
	h.attempts++
	if err := h.Ledger.TransferLeadership(ctx, others[h.attempts%len(others)]); err != nil {
		return nil, fmt.Errorf("this node cannot write (%w) and nobody takes its office over: %w", status.WriteErr, err)
	}
	h.Event("coordinator", "this node handed its office over", status.WriteErr.Error())
	return nil, nil
}
