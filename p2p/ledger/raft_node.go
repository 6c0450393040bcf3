package ledger

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/p2p/founding"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/storage"
	"github.com/muster-edge/muster/p2p/ledger/voter"
	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/roles"
)

// raftNode manages this node's Raft voter, if it has one.
type raftNode struct {
	*local
	// superseded is a newer generation that this node has accepted. The node does not vote while it waits for that
	// generation's snapshot.
	superseded uint64
	changeMu   sync.Mutex                  // held while starting or stopping the voter
	voter      atomic.Pointer[voter.Voter] // nil on a follower
	witness    voter.Witness
}

// IsCoordinator reports whether this node is the Raft leader, has applied all entries of earlier terms and has
// committed the genesis record. If so, View includes every committed decision.
func (n *raftNode) IsCoordinator() bool {
	v := n.currentVoter()
	return v != nil && v.IsReadyLeader()
}

// IsLeader reports whether this node is the Raft leader, even if it is not ready to commit yet.
func (n *raftNode) IsLeader() bool {
	v := n.currentVoter()
	return v != nil && v.IsLeader()
}

// TransferLeadership makes another voter the coordinator, typically before a reboot. If to is empty, it picks the most
// up-to-date voter. It fails if this node is not the coordinator or no voter can take over.
func (n *raftNode) TransferLeadership(ctx context.Context, to peer.ID) error {
	v := n.currentVoter()
	if v == nil || !v.IsLeader() {
		return errors.New("transfer leadership: this node is not the coordinator")
	}
	done := make(chan error, 1)
	if !n.tasks.Go(func() { done <- v.TransferLeadership(to) }) {
		return ErrClosed
	}
	var err error
	select {
	case err = <-done:
	case <-ctx.Done():
		err = ctx.Err()
	}
	if err != nil {
		return fmt.Errorf("transfer leadership: %w", err)
	}
	return nil
}

// ReconcileVoters makes the masters and a tiebreaker the voters, as [voter.Voter.Reconcile] does.
func (n *raftNode) ReconcileVoters(ctx context.Context, masters []peer.ID, tiebreaker int) (map[peer.ID]condition.Condition, error) {
	v := n.currentVoter()
	if v == nil || len(masters) == 0 {
		return nil, nil
	}
	return v.Reconcile(ctx, masters, tiebreaker)
}

// SetTiebreaker lets this node ask the virtual third voter of a two-master site for its vote. query accesses its vote
// state on the witness. Both masters must use the same number, and another vote state needs a new one. The tiebreaker
// votes once ReconcileVoters has added it.
func (n *raftNode) SetTiebreaker(number int, query func(context.Context, witness.Request) (witness.Response, error)) {
	n.witness.Set(number, query)
}

// SetVoter starts or stops this node's Raft voter after a promotion or demotion. A newly started voter is a new Raft
// server, which votes once the coordinator has added it (see ReconcileVoters). Stopping deletes the Raft log and votes.
// SetVoter is idempotent, and the next Open resumes an interrupted call.
func (n *raftNode) SetVoter(enabled bool) error {
	n.changeMu.Lock()
	defer n.changeMu.Unlock()
	if n.tasks.Ctx.Err() != nil {
		return fmt.Errorf("change voter membership: %w", ErrClosed)
	}
	v := n.currentVoter()
	if enabled == (v != nil) || (enabled && n.superseded > 0) {
		return nil // a superseded node must not vote in its old generation
	}
	m, err := readMeta(n.cfg.Dir)
	if err == nil && enabled {
		err = n.startVoter(m)
	} else if err == nil {
		err = n.stopVoter(m, v)
	}
	if err != nil {
		return fmt.Errorf("change voter membership: %w", err)
	}
	n.changed.Notify()
	return nil
}

// retryStartVoter starts the voter once there is free disk space. During bootstrap no other code retries the start, and
// the site may be waiting for this node's vote.
func (n *raftNode) retryStartVoter() {
	ticker := time.NewTicker(n.cfg.Timing.FollowRetryInterval)
	defer ticker.Stop()
	for n.currentVoter() == nil {
		select {
		case <-ticker.C:
		case <-n.tasks.Ctx.Done():
			return
		}
		m, err := readMeta(n.cfg.Dir)
		if err != nil || !m.Voter { // the node was demoted in the meantime
			return
		}
		if err := n.SetVoter(true); err != nil {
			n.cfg.Log.Debug("failed to start voter", "error", err)
		}
	}
}

// awaitsVote reports whether this node runs a Raft server that the voters have not promoted.
func (n *raftNode) awaitsVote() bool {
	v := n.currentVoter()
	return v != nil && !v.HasVote()
}

// currentVoter returns the Raft voter, or nil on a follower.
func (n *raftNode) currentVoter() *voter.Voter { return n.voter.Load() }

func (n *raftNode) startVoter(m meta) error {
	if !m.Voter {
		m = m.asNewServer(n.self())
		if err := writeMeta(n.cfg.Dir, m); err != nil {
			return err
		}
	}
	return n.open(m)
}

func (n *raftNode) stopVoter(m meta, v *voter.Voter) error {
	if err := writeMeta(n.cfg.Dir, m.asFollower()); err != nil {
		return err
	}
	n.voter.Store(nil)
	return errors.Join(v.Close(), storage.Remove(n.dataDir()))
}

func (n *raftNode) open(m meta) error {
	store, err := n.openStorage(m)
	if err != nil {
		return err
	}
	v, err := voter.Open(voter.Config{
		Store:      store,
		Host:       n.cfg.Host,
		Protocol:   ProtocolRaft(m.Site),
		Replica:    n.replica,
		IsMaster:   func(id peer.ID) bool { return slices.Contains(Masters(n.View()), id) },
		Witness:    &n.witness,
		Timing:     n.cfg.Timing.Timing,
		Log:        n.cfg.Log,
		Changed:    n.changed.Notify,
		IsDiskHung: n.cfg.IsDiskHung,
		Genesis:    func() ([]byte, error) { return n.genesisCommand(m.Genesis) },
	})
	if err != nil {
		return err
	}
	n.voter.Store(v)
	return nil
}

// genesisCommand returns the site's first command, or nil if it is already committed.
func (n *raftNode) genesisCommand(g *founding.Genesis) ([]byte, error) {
	if n.IsRebuilding() { // a coordinator would take the empty view for a new site
		return nil, errors.New("the Raft log lacks entries that this node's replica had")
	}
	if _, ok := n.replica.View().Get(roles.KeyGenesis); ok || g == nil {
		return nil, nil
	}
	value, err := json.Marshal(g)
	if err != nil {
		return nil, err
	}
	gracePeriod, err := roles.EncodeRecord(roles.MergeGracePeriod{StepsLeft: roles.MergeGraceSteps})
	if err != nil {
		return nil, err
	}
	t := decisions.Txn{ID: decisions.NewTxnID()}.If(roles.KeyGenesis, 0).
		Set(roles.KeyGenesis, value).Set(roles.KeyMergeGracePeriod, gracePeriod)
	return decisions.EncodeCommand(decisions.Command{Author: n.self(), Txn: t})
}

func (n *raftNode) close() error {
	n.changeMu.Lock()
	defer n.changeMu.Unlock()
	if v := n.currentVoter(); v != nil {
		return v.Close()
	}
	return nil
}
