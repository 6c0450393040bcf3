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

// InOffice says whether this node decides: it leads, and has applied everything that was committed before it did.
func (v *Voter) InOffice() bool { return v.office.held() }

// Leads says whether Raft calls this node the leader, able to decide or not.
func (v *Voter) Leads() bool { return v.raft.leads() }

// Turn waits until nobody else decides. One proposal at a time has it, from its check until its outcome is known. It
// returns false when ctx ended first.
func (v *Voter) Turn(ctx context.Context) (release func(), ok bool) {
	select {
	case v.deciding <- struct{}{}:
		return func() { <-v.deciding }, true
	case <-ctx.Done():
		return nil, false
	}
}

// Decide has Raft commit a command, for which the caller has its turn, and returns what came of it. After an error it may
// commit or not.
func (v *Voter) Decide(command []byte, patience time.Duration) (decisions.Result, error) {
	return v.raft.decide(command, patience)
}

// Confirm returns the index of the last decision before the call, once a majority has confirmed, after the call, that
// this node still leads. It is 0 when a snapshot has taken the place of that decision: the copy has it.
func (v *Voter) Confirm() (last uint64, err error) {
	_, err = ask(v.raft, func() raft.Future {
		var err error
		if last, err = lastDecision(v.wal, v.raft.CommitIndex()); err != nil {
			return failed{err}
		}
		return v.raft.VerifyLeader()
	})
	return last, err
}

// failed is a request that never came to Raft.
type failed struct{ err error }

func (f failed) Error() error { return f.err }

// lastDecision returns the index of the last decision up to one of Raft's log, whose other entries reach no copy.
func lastDecision(log raft.LogStore, index uint64) (uint64, error) {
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

// HandOver makes another voter coordinator: that one, or for "" the one that knows most. Raft's own choice could be the
// third voter, which cannot lead.
func (v *Voter) HandOver(to peer.ID) error {
	server, ok := v.trans.successor()
	if to != "" {
		server, ok = serverOf(v.Servers(), to)
	}
	switch {
	case !ok && to == "":
		return errors.New("no other master has a vote")
	case !ok:
		return fmt.Errorf("%s has no vote", to)
	}
	_, err := ask(v.raft, func() raft.Future { return v.raft.LeadershipTransferToServer(server.ID, server.Address) })
	return err
}

// office is the coordinator's. The leader takes it once it has applied what earlier coordinators committed, and the
// ledger begins with its genesis record.
type office struct {
	raft    *client
	genesis func() ([]byte, error) // see Config
	timing  Timing
	log     *slog.Logger
	term    atomic.Uint64 // in which this node has it, 0 if it has not
}

func (o *office) held() bool {
	term := o.term.Load()
	return term != 0 && o.raft.leads() && o.raft.CurrentTerm() == term
}

func (o *office) watch(ctx context.Context, changed func()) {
	for {
		select {
		case <-ctx.Done():
			return
		case leads := <-o.raft.LeaderCh():
			o.term.Store(0)
			if leads {
				o.take(ctx)
			}
			changed()
		}
	}
}

// officeRetries is how often in a heartbeat timeout a leader tries to take office.
const officeRetries = 6

func (o *office) take(ctx context.Context) {
	for o.raft.leads() && ctx.Err() == nil {
		term := o.raft.CurrentTerm()
		_, err := ask(o.raft, func() raft.Future { return o.raft.Barrier(o.timing.RPCTimeout) })
		if err == nil {
			err = o.ensureGenesis()
		}
		if err == nil && o.raft.CurrentTerm() == term {
			o.term.Store(term)
			o.log.Info("this node is the coordinator", "term", term)
			return
		}
		o.log.Debug("cannot take office yet", "term", term, "error", err)
		_ = process.Sleep(ctx, o.timing.HeartbeatTimeout/officeRetries)
	}
}

func (o *office) ensureGenesis() error {
	cmd, err := o.genesis()
	if err != nil || cmd == nil {
		return err
	}
	r, err := o.raft.decide(cmd, o.timing.RPCTimeout)
	if err == nil && r.Outcome != decisions.Committed {
		err = fmt.Errorf("commit the genesis record: outcome %v", r.Outcome)
	}
	return err
}
