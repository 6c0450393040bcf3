package voter

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
)

// IsReadyLeader says whether this node decides: it leads, and has applied everything that was committed before it did.
func (v *Voter) IsReadyLeader() bool { return v.leadership.isEstablished() }

// IsLeader says whether Raft calls this node the leader, able to decide or not.
func (v *Voter) IsLeader() bool { return v.raft.isLeader() }

// LockProposals waits until nobody else decides. One proposal at a time has it, from its check until its outcome is known. It
// returns false when ctx ended first.
func (v *Voter) LockProposals(ctx context.Context) (release func(), ok bool) {
	select {
	case v.proposalLock <- struct{}{}:
		return func() { <-v.proposalLock }, true
	case <-ctx.Done():
		return nil, false
	}
}

// Apply has Raft commit a command, for which the caller has its turn, and returns what came of it. After an error it may
// commit or not.
func (v *Voter) Apply(command []byte, timeout time.Duration) (decisions.Result, error) {
	return v.raft.apply(command, timeout)
}

// ReadIndex returns the index of the last decision before the call, once a majority has confirmed, after the call, that
// this node still leads. It is 0 when a snapshot has taken the place of that decision: the copy has it.
func (v *Voter) ReadIndex() (last uint64, err error) {
	_, err = doRequest(v.raft, func() raft.Future {
		var err error
		if last, err = lastCommandIndex(v.wal, v.raft.CommitIndex()); err != nil {
			return errorFuture{err}
		}
		return v.raft.VerifyLeader()
	})
	return last, err
}

// errorFuture is a request that never came to Raft.
type errorFuture struct{ err error }

func (f errorFuture) Error() error { return f.err }

// lastCommandIndex returns the index of the last decision up to one of Raft's log, whose other entries reach no copy.
func lastCommandIndex(log raft.LogStore, index uint64) (uint64, error) {
	for ; index > 0; index-- {
		var entry raft.Log
		switch err := log.GetLog(index, &entry); {
		case errors.Is(err, raft.ErrLogNotFound):
			return 0, nil
		case err != nil:
			return 0, fmt.Errorf("read Raft's log: %w", err)
		case entry.Type == raft.LogCommand:
			return index, nil
		}
	}
	return 0, nil
}

// TransferLeadership makes another voter coordinator: that one, or for "" the one that knows most. Raft's own choice could be the
// third voter, which cannot lead.
func (v *Voter) TransferLeadership(to peer.ID) error {
	server, ok := v.transport.successor()
	if to != "" {
		server, ok = findServer(v.Servers(), to)
	}
	switch {
	case !ok && to == "":
		return errors.New("no other master has a vote")
	case !ok:
		return fmt.Errorf("%s has no vote", to)
	}
	_, err := doRequest(v.raft, func() raft.Future { return v.raft.LeadershipTransferToServer(server.ID, server.Address) })
	return err
}

// leadership is the coordinator's. The leader takes it once it has applied what earlier coordinators committed, and the
// ledger begins with its genesis record.
type leadership struct {
	raft    *client
	genesis func() ([]byte, error) // see Config
	timing  Timing
	log     *slog.Logger
	term    atomic.Uint64 // in which this node has it, 0 if it has not
}

func (l *leadership) isEstablished() bool {
	term := l.term.Load()
	return term != 0 && l.raft.isLeader() && l.raft.CurrentTerm() == term
}

func (l *leadership) watch(ctx context.Context, changed func()) {
	for {
		select {
		case <-ctx.Done():
			return
		case leads := <-l.raft.LeaderCh():
			l.term.Store(0)
			if leads {
				l.establish(ctx)
			}
			changed()
		}
	}
}

// establishRetries is how often in a heartbeat timeout a leader tries to take office.
const establishRetries = 6

func (l *leadership) establish(ctx context.Context) {
	for l.raft.isLeader() && ctx.Err() == nil {
		term := l.raft.CurrentTerm()
		_, err := doRequest(l.raft, func() raft.Future { return l.raft.Barrier(l.timing.RPCTimeout) })
		if err == nil {
			err = l.ensureGenesis()
		}
		if err == nil && l.raft.CurrentTerm() == term {
			l.term.Store(term)
			l.log.Info("this node is the coordinator", "term", term)
			return
		}
		l.log.Debug("cannot take office yet", "term", term, "error", err)
		_ = process.Sleep(ctx, l.timing.HeartbeatTimeout/establishRetries)
	}
}

func (l *leadership) ensureGenesis() error {
	cmd, err := l.genesis()
	if err != nil || cmd == nil {
		return err
	}
	r, err := l.raft.apply(cmd, l.timing.RPCTimeout)
	if err == nil && r.Outcome != decisions.Committed {
		err = fmt.Errorf("commit the genesis record: outcome %v", r.Outcome)
	}
	return err
}
