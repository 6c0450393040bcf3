package voter

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/muster-edge/muster/internal/process"
)

// transport wraps Raft's network transport. It responds locally for the tiebreaker, tracks the progress of the
// other voters, and passes heartbeats to Raft's main goroutine.
type transport struct {
	*raft.NetworkTransport
	self    raft.ServerID
	witness *Witness
	timing  Timing
	log     *slog.Logger
	notify  func()

	raft atomic.Pointer[client] // nil until Raft runs
	ctx  context.Context
	stop context.CancelFunc
	wg   sync.WaitGroup

	heartbeats chan raft.RPC // from handleHeartbeat to forwardRPCs
	incoming   chan raft.RPC // from forwardRPCs to Raft

	writing atomic.Bool // an appendBarrier is in flight

	mu          sync.Mutex
	tiebreakers map[raft.ServerID]*tiebreaker
	progress    map[raft.ServerID]progress
}

// progress is a voter's replication state, as seen by the leader.
type progress struct {
	term        uint64
	lastContact time.Time
	matchIndex  uint64 // highest replicated index
}

func newTransport(inner *raft.NetworkTransport, cfg Config) *transport {
	t := &transport{
		NetworkTransport: inner, self: cfg.Store.Extent().Server, witness: cfg.Witness,
		timing: cfg.Timing, log: cfg.Log, notify: cfg.Changed,
		tiebreakers: map[raft.ServerID]*tiebreaker{}, progress: map[raft.ServerID]progress{},
		heartbeats: make(chan raft.RPC, 1), incoming: make(chan raft.RPC),
	}
	t.ctx, t.stop = context.WithCancel(context.Background())
	t.wg.Go(t.forwardRPCs)
	return t
}

// shutdown stops passing RPCs to Raft, and unblocks pending tiebreaker requests, which Raft's shutdown waits for. Call
// it once no client request is outstanding.
func (t *transport) shutdown() {
	t.mu.Lock()
	t.stop()
	t.mu.Unlock()
	t.wg.Wait()
}

func (t *transport) tiebreakerFor(id raft.ServerID) (*tiebreaker, bool) {
	number, ok := tiebreakerNumber(id)
	if !ok {
		return nil, false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	tb := t.tiebreakers[id]
	if tb == nil {
		tb = newTiebreaker(t, id, number)
		t.tiebreakers[id] = tb
		if t.ctx.Err() == nil {
			t.wg.Go(tb.run)
		}
	}
	return tb, true
}

// AppendEntries implements [raft.Transport].
func (t *transport) AppendEntries(
	id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, a *raft.AppendEntriesResponse,
) error {
	last := req.PrevLogEntry + uint64(len(req.Entries)) // 0 in a heartbeat
	if tb, ok := t.tiebreakerFor(id); ok {
		if err := tb.waitForAck(req.Term, last); err != nil {
			return err
		}
		*a = raft.AppendEntriesResponse{RPCHeader: req.RPCHeader, Term: req.Term, LastLog: last, Success: true}
		return nil
	}
	t.recordRequest(id, req.Term)
	err := t.NetworkTransport.AppendEntries(id, to, req, a)
	if err == nil && a.Success {
		t.recordResponse(id, req.Term, last)
	}
	return err
}

// InstallSnapshot implements [raft.Transport]. A snapshot holds only committed entries, so the tiebreaker needs none of
// its data.
func (t *transport) InstallSnapshot(
	id raft.ServerID, to raft.ServerAddress, req *raft.InstallSnapshotRequest, a *raft.InstallSnapshotResponse, data io.Reader,
) error {
	tb, ok := t.tiebreakerFor(id)
	if !ok {
		err := t.NetworkTransport.InstallSnapshot(id, to, req, a, data)
		if err == nil && a.Success {
			t.recordResponse(id, req.Term, req.LastLogIndex)
		}
		return err
	}
	if err := tb.waitForAck(req.Term, req.LastLogIndex); err != nil {
		return err
	}
	*a = raft.InstallSnapshotResponse{RPCHeader: req.RPCHeader, Term: req.Term, Success: true}
	return nil
}

// RequestVote implements [raft.Transport].
func (t *transport) RequestVote(
	id raft.ServerID, to raft.ServerAddress, req *raft.RequestVoteRequest, a *raft.RequestVoteResponse,
) (err error) {
	tb, ok := t.tiebreakerFor(id)
	if !ok {
		return t.NetworkTransport.RequestVote(id, to, req, a)
	}
	a.RPCHeader = req.RPCHeader
	a.Granted, a.Term, err = tb.requestVote(req.Term, false)
	return err
}

// RequestPreVote implements [raft.WithPreVote].
func (t *transport) RequestPreVote(
	id raft.ServerID, to raft.ServerAddress, req *raft.RequestPreVoteRequest, a *raft.RequestPreVoteResponse,
) (err error) {
	tb, ok := t.tiebreakerFor(id)
	if !ok {
		return t.NetworkTransport.RequestPreVote(id, to, req, a)
	}
	a.RPCHeader = req.RPCHeader
	a.Granted, a.Term, err = tb.requestVote(req.Term, true)
	return err
}

// isLeaderWith reports whether this node is the leader in term, with id in its configuration.
func (t *transport) isLeaderWith(id raft.ServerID, term uint64) bool {
	r := t.raft.Load()
	leading := r != nil && r.isLeader() && r.CurrentTerm() == term
	return leading && hasServer(r.servers(), id)
}

func (t *transport) servers() []raft.Server { return t.raft.Load().servers() }

// recordRequest starts a voter's silence timer at the first request of a term. It ignores an earlier term, in
// which Raft may still send a request after a backoff.
func (t *transport) recordRequest(id raft.ServerID, term uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.progress[id].term < term {
		t.progress[id] = progress{term: term, lastContact: time.Now()}
	}
}

func (t *transport) recordResponse(id raft.ServerID, term, last uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if a := t.progress[id]; a.term == term {
		t.progress[id] = progress{term: term, lastContact: time.Now(), matchIndex: max(a.matchIndex, last)}
	}
}

// peersCaughtUp reports whether the other voting masters are responsive and within MaxLag.
func (t *transport) peersCaughtUp() bool {
	last := t.raft.Load().LastIndex()
	peers := t.peerProgress()
	return len(peers) > 0 && !t.hasSilentPeer() &&
		!slices.ContainsFunc(peers, func(a progress) bool { return a.matchIndex+MaxLag < last })
}

// hasSilentPeer reports whether another voting master's response is overdue. That happens well before this node would
// step down, so the tiebreaker can still take over that master's part in the quorum.
func (t *transport) hasSilentPeer() bool {
	silent := func(a progress) bool { return time.Since(a.lastContact) > t.timing.HeartbeatTimeout/4 }
	return slices.ContainsFunc(t.peerProgress(), silent)
}

// isVotingPeer reports whether s is another master that votes.
func (t *transport) isVotingPeer(s raft.Server) bool {
	return s.Suffrage == raft.Voter && s.ID != t.self && !isTiebreaker(s)
}

// peerProgress returns the progress of the other voting masters.
func (t *transport) peerProgress() (all []progress) {
	servers := t.servers()
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, s := range servers {
		if t.isVotingPeer(s) {
			all = append(all, t.progress[s.ID])
		}
	}
	return all
}

// successor returns the voter with the longest log. The most recent contact breaks ties.
func (t *transport) successor() (next raft.Server, ok bool) {
	servers := t.servers()
	t.mu.Lock()
	defer t.mu.Unlock()
	var best progress
	for _, s := range servers {
		a := t.progress[s.ID]
		behind := cmp.Or(cmp.Compare(a.matchIndex, best.matchIndex), a.lastContact.Compare(best.lastContact)) < 0
		if t.isVotingPeer(s) && !behind {
			next, best, ok = s, a, true
		}
	}
	return next, ok
}

// appendBarrier appends a no-op entry, unless one is already in flight.
func (t *transport) appendBarrier() {
	if t.writing.Swap(true) {
		return
	}
	t.wg.Go(func() {
		defer t.writing.Store(false)
		// On failure the proxy still needs an entry, so poll calls this again.
		_, _ = doRequest(t.raft.Load(), func() raft.Future { return t.raft.Load().Barrier(t.timing.RPCTimeout) })
	})
}

// catchUpPoll is how often a leadership transfer checks whether its target has caught up.
const catchUpPoll = 10 * time.Millisecond

// transferLeadership waits up to an election timeout for a voter to replicate the log, and then makes it the leader.
//
// Raft would wait too, but it can block for good if this node steps down during a second attempt. It then refuses all
// entries whenever it leads again (hashicorp/raft#696). Unlike Raft's wait, this one does not trigger replication. If
// the voter has missed an entry, transfers fail until Raft sends it again, so callers must retry.
func (t *transport) transferLeadership(to raft.Server) error {
	ctx, cancel := context.WithTimeout(t.ctx, t.timing.ElectionTimeout)
	defer cancel()
	r := t.raft.Load()
	for r.State() == raft.Leader && !t.hasReplicated(to.ID, r.CurrentTerm(), r.LastIndex()) {
		if process.Sleep(ctx, catchUpPoll) != nil {
			return errors.New("the next coordinator has not caught up with the ledger")
		}
	}
	_, err := doRequest(r, func() raft.Future { return r.LeadershipTransferToServer(to.ID, to.Address) })
	return err
}

// hasReplicated reports whether a voter has confirmed the log up to index, in term.
func (t *transport) hasReplicated(id raft.ServerID, term, index uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.progress[id].term == term && t.progress[id].matchIndex >= index
}

// yield transfers the leadership to the other master; see [witness.Proxy.ShouldYield].
func (t *transport) yield() {
	if other, ok := t.successor(); ok {
		err := t.transferLeadership(other)
		t.log.Info("returning the ledger's leadership to the in-sync master", "error", err)
	}
}

// isSolo reports whether this node commits without the other master.
func (t *transport) isSolo() bool {
	t.mu.Lock()
	tiebreakers := slices.Collect(maps.Values(t.tiebreakers))
	t.mu.Unlock()
	return slices.ContainsFunc(tiebreakers, (*tiebreaker).isSolo)
}
