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

// IsReadyLeader reports whether this node is the leader and has applied all entries of earlier terms.
func (v *Voter) IsReadyLeader() bool { return v.leadership.isEstablished() }

// IsLeader reports whether this node is the Raft leader, even if it is not ready to commit yet.
func (v *Voter) IsLeader() bool { return v.raft.isLeader() }

// LockProposals serializes proposals. Hold the lock from a proposal's validation until its outcome is known. It returns
// false if ctx is done first.
func (v *Voter) LockProposals(ctx context.Context) (release func(), ok bool) {
	select {
	case v.proposalLock <- struct{}{}:
		return func() { <-v.proposalLock }, true
	case <-ctx.Done():
		return nil, false
	}
}

// Apply commits a command and returns its result. The caller must hold the proposal lock. After an error, the command
// may still commit.
func (v *Voter) Apply(command []byte, timeout time.Duration) (decisions.Result, error) {
	return v.raft.apply(command, timeout)
}

// ReadIndex returns the index of the last command committed before the call, once a quorum has confirmed that this node
// is still the leader. It returns 0 if that command was compacted into a snapshot, in which case the replica has it.
func (v *Voter) ReadIndex() (last uint64, err error) {
	_, err = doRequest(v.raft, func() raft.Future {
		var err error
		if last, err = lastCommandIndex(v.store, v.raft.CommitIndex()); err != nil {
			return errorFuture{err}
		}
		return v.raft.verifyLeader()
	})
	return last, err
}

// errorFuture is a request that failed before it reached Raft.
type errorFuture struct{ err error }

func (f errorFuture) Error() error { return f.err }

// lastCommandIndex returns the index of the last command at or before index. Other kinds of log entry never reach a
// replica.
func lastCommandIndex(log raft.LogStore, index uint64) (uint64, error) {
	for ; index > 0; index-- {
		var entry raft.Log
		switch err := log.GetLog(index, &entry); {
		case errors.Is(err, raft.ErrLogNotFound):
			return 0, nil
		case err != nil:
			return 0, fmt.Errorf("read Raft log: %w", err)
		case entry.Type == raft.LogCommand:
			return index, nil
		}
	}
	return 0, nil
}

// TransferLeadership makes another voter the coordinator. If to is empty, it picks the most up-to-date master. Raft's
// own choice could be the tiebreaker, which cannot lead.
func (v *Voter) TransferLeadership(to peer.ID) error {
	server, ok := v.transport.successor()
	if to != "" {
		server, ok = findServer(v.Servers(), to)
	}
	switch {
	case v.IsSolo(): // the other master would return the leadership
		return errors.New("the other master has not caught up with the ledger")
	case !ok && to == "":
		return errors.New("no other master is a voter")
	case !ok:
		return fmt.Errorf("%s is not a voter", to)
	}
	return v.transport.transferLeadership(server)
}

// leadership tracks whether the leader is ready to commit. It is ready once it has applied the entries of earlier terms
// and the genesis record is committed.
type leadership struct {
	raft    *client
	genesis func() ([]byte, error) // see Config
	timing  Timing
	log     *slog.Logger
	term    atomic.Uint64 // term in which leadership was established, or 0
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

// establishRetries is how often per heartbeat timeout a leader tries to establish its leadership.
const establishRetries = 6

func (l *leadership) establish(ctx context.Context) {
	for l.raft.State() == raft.Leader && ctx.Err() == nil {
		term := l.raft.CurrentTerm()
		_, err := doRequest(l.raft, func() raft.Future { return l.raft.Barrier(l.timing.RPCTimeout) })
		if err == nil {
			err = l.ensureGenesis()
		}
		if err == nil && l.raft.CurrentTerm() == term {
			l.term.Store(term)
			l.log.Info("elected coordinator", "term", term)
			return
		}
		l.log.Debug("failed to establish leadership", "term", term, "error", err)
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
