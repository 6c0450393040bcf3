package ledger

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/p2p/founding"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/voter"
	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/roles"
)

// raftNode is this node's place among the voters, if it has one.
type raftNode struct {
	*local
	// superseded is a generation to which this node has given way: it does not vote, and waits for that generation's copy.
	superseded  uint64
	changeMu    sync.Mutex                  // held by who takes or leaves the seat
	voter       atomic.Pointer[voter.Voter] // nil on a follower
	tiebreakers voter.Tiebreakers
}

// IsCoordinator says whether this node decides now: it leads, has applied everything committed before its term, and the
// genesis record is there. What it plans from View is therefore planned from all decisions.
func (n *raftNode) IsCoordinator() bool {
	v := n.currentVoter()
	return v != nil && v.IsReadyLeader()
}

// IsLeader says whether Raft calls this node the leader, able to decide or not.
func (n *raftNode) IsLeader() bool {
	v := n.currentVoter()
	return v != nil && v.IsLeader()
}

// TransferLeadership makes another voter coordinator, before this node reboots: that one, or for "" the one that knows
// most. An error when this node is not the coordinator, or nobody can take over.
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

// ReconcileVoters makes the masters the voters, as [voter.Voter.Reconcile] does.
func (n *raftNode) ReconcileVoters(ctx context.Context, masters []peer.ID) (map[peer.ID]condition.Condition, error) {
	v := n.currentVoter()
	if v == nil || len(masters) == 0 {
		return nil, nil
	}
	return v.Reconcile(ctx, masters)
}

// SetTiebreaker has a third voter beside two masters, which is no machine: ask puts a question to its ballot, which a witness
// keeps. The masters are told the same number, 0 for none. A ballot in another place, or an empty one, has a new number.
// ReconcileVoters gives the third its vote, and takes it when there are more masters or fewer.
func (n *raftNode) SetTiebreaker(number int, query func(context.Context, witness.Request) (witness.Response, error)) {
	n.tiebreakers.Set(number, query)
}

// SetVoter gives this node a seat among the voters, or takes it away: the masters are the voters, and masters change. A
// seat that is taken is a new server to Raft, which counts once the coordinator has let it in (ReconcileVoters); one that is
// left takes log and votes with it. Idempotent, and resumed at the next Open.
func (n *raftNode) SetVoter(enabled bool) error {
	n.changeMu.Lock()
	defer n.changeMu.Unlock()
	if n.tasks.Ctx.Err() != nil {
		return fmt.Errorf("change the seat among the voters: %w", ErrClosed)
	}
	v := n.currentVoter()
	if enabled == (v != nil) || (enabled && n.superseded > 0) {
		return nil // one that has given way to another generation votes no more in this one
	}
	m, err := readMeta(n.cfg.Dir)
	if err == nil && enabled {
		err = n.startVoter(m)
	} else if err == nil {
		err = n.stopVoter(m, v)
	}
	if err != nil {
		return fmt.Errorf("change the seat among the voters: %w", err)
	}
	n.changed.Notify()
	return nil
}

// retryStartVoter takes the seat once the disk has room. Before the site is founded nobody else would: it may wait for this very
// vote.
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
		if err != nil || !m.Voter { // the site has decided otherwise meanwhile
			return
		}
		if err := n.SetVoter(true); err != nil {
			n.cfg.Log.Debug("this node cannot vote yet", "error", err)
		}
	}
}

// currentVoter returns this node's part in Raft, nil on a follower.
func (n *raftNode) currentVoter() *voter.Voter { return n.voter.Load() }

func (n *raftNode) startVoter(m meta) error {
	if !m.Voter {
		// An interrupted leave may have left Raft's files here, and those must not vote again.
		if err := os.RemoveAll(filepath.Join(dataDir(n.cfg.Dir, n.site), voter.Dir)); err != nil {
			return err
		}
		m.Voter, m.Bootstrapped, m.InitialServers = true, false, nil
		m.Server = string(voter.ServerID(n.self(), founding.NewIncarnation()))
		if err := writeMeta(n.cfg.Dir, m); err != nil {
			return err
		}
	}
	return n.open(m)
}

func (n *raftNode) stopVoter(m meta, v *voter.Voter) error {
	m.Voter, m.Bootstrapped, m.InitialServers, m.Server = false, false, nil, ""
	if err := writeMeta(n.cfg.Dir, m); err != nil {
		return err
	}
	n.voter.Store(nil)
	return errors.Join(v.Close(), os.RemoveAll(filepath.Join(dataDir(n.cfg.Dir, n.site), voter.Dir)))
}

func (n *raftNode) open(m meta) error {
	v, err := voter.Open(voter.Config{
		Dir:            dataDir(n.cfg.Dir, m.Site),
		Host:           n.cfg.Host,
		Protocol:       ProtocolRaft(m.Site),
		Self:           raft.ServerID(m.Server),
		InitialServers: m.InitialServers,
		Fresh:          !m.Bootstrapped,
		Replica:        n.replica,
		IsMaster:       func(id peer.ID) bool { return slices.Contains(Masters(n.View()), id) },
		Tiebreakers:    &n.tiebreakers,
		Timing:         n.cfg.Timing.Timing,
		Log:            n.cfg.Log,
		Changed:        n.changed.Notify,
		Genesis:        func() ([]byte, error) { return n.genesisCommand(m.Genesis) },
	})
	if err != nil {
		return err
	}
	n.voter.Store(v)
	if m.Bootstrapped {
		return nil
	}
	m.Bootstrapped = true
	if err := writeMeta(n.cfg.Dir, m); err != nil {
		n.voter.Store(nil)
		return errors.Join(err, v.Close())
	}
	return nil
}

// replayTimeout is for Raft to elect this node, and to apply its log.
const replayTimeout = time.Minute

// waitForReplay waits until a master that decides alone, and whose copy of the decisions is gone, has them all again from Raft's
// log. Else it would begin a cluster that is there, and know none of its members.
func (n *raftNode) waitForReplay() error {
	if len(n.currentVoter().Servers()) != 1 {
		return nil
	}
	timeout := time.After(replayTimeout)
	for {
		changed := n.Changed()
		if n.IsCoordinator() {
			return nil
		}
		select {
		case <-changed:
		case <-timeout:
			return errors.New("this node decides alone, and does not get its decisions out of its own log")
		}
	}
}

// genesisCommand returns the first command of a site, nil if it is there.
func (n *raftNode) genesisCommand(g *founding.Genesis) ([]byte, error) {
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
