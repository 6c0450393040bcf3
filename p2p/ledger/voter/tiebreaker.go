package voter

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/muster-edge/muster/internal/notify"
	"github.com/muster-edge/muster/p2p/witness"
)

// WitnessFunc sends a request to a tiebreaker's vote store.
type WitnessFunc func(context.Context, witness.Request) (witness.Response, error)

// Witness connects a voter to the virtual third voter of a two-master site, whose state is on a witness (see package
// witness). The zero value reaches none.
type Witness struct {
	mu     sync.Mutex
	number int
	ask    WitnessFunc
}

// Set selects the tiebreaker with the given number. Another vote state is a different voter and needs a new number.
func (w *Witness) Set(number int, ask WitnessFunc) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.number = number
	w.ask = ask
}

// witnessTimeout limits one witness request, which can take most of a second over a mobile network. It is short enough
// for two requests to fit into one election.
const witnessTimeout = 1500 * time.Millisecond

func (w *Witness) query(ctx context.Context, number int, req witness.Request) (witness.Response, error) {
	w.mu.Lock()
	current, query := w.number, w.ask
	w.mu.Unlock()
	if current != number {
		return witness.Response{}, fmt.Errorf("no witness is configured on this node for tiebreaker %d", number)
	}
	ctx, cancel := context.WithTimeout(ctx, witnessTimeout)
	defer cancel()
	return query(ctx, req)
}

// No peer ID begins with tiebreakerPrefix, so [PeerOf] fails for a tiebreaker.
const tiebreakerPrefix = "third/"

func tiebreakerID(number int) raft.ServerID {
	return raft.ServerID(tiebreakerPrefix + strconv.Itoa(number))
}

func tiebreakerNumber(id raft.ServerID) (int, bool) {
	text, ok := strings.CutPrefix(string(id), tiebreakerPrefix)
	number, err := strconv.Atoi(text)
	return number, ok && err == nil
}

func isTiebreaker(s raft.Server) bool {
	_, ok := tiebreakerNumber(s.ID)
	return ok
}

// tiebreaker responds to the local Raft instance on behalf of the virtual third voter, as directed by a
// [witness.Proxy]. Raft has at most two requests in flight, a heartbeat and a batch of entries. Each blocks until it
// can be answered, because an error would make Raft back off.
type tiebreaker struct {
	id        raft.ServerID
	number    int
	transport *transport
	changed   notify.Notifier
	elected   notify.Notifier // term has increased

	mu    sync.Mutex
	proxy *witness.Proxy
	term  uint64 // the latest term in which this node was leader
}

func newTiebreaker(t *transport, id raft.ServerID, number int) *tiebreaker {
	self, _ := PeerOf(t.self)
	proxy := witness.NewProxy(witness.LogLedger, self.String(), t.peersCaughtUp)
	return &tiebreaker{id: id, number: number, transport: t, proxy: proxy}
}

// run polls the proxy several times per heartbeat, while this node is the leader.
func (tb *tiebreaker) run() {
	tick := time.NewTicker(tb.transport.timing.HeartbeatTimeout / 20)
	defer tick.Stop()
	for {
		elected, ticks := tb.elected.Changed(), tick.C
		if !tb.poll() {
			ticks = nil
		}
		tb.changed.Notify()
		select {
		case <-ticks:
		case <-elected:
		case <-tb.transport.ctx.Done():
			return
		}
	}
}

// poll sends the proxy's next witness request, if one is due. It reports whether this node is the leader.
func (tb *tiebreaker) poll() (isLeader bool) {
	tb.mu.Lock()
	defer tb.mu.Unlock()
	if tb.term == 0 || !tb.transport.isLeaderWith(tb.id, tb.term) {
		return false
	}
	if !tb.syncProxy(tb.term) {
		return true
	}
	if req, ok := tb.proxy.Next(time.Now()); ok {
		tb.transport.wg.Go(func() { tb.query(req) })
	}
	if tb.proxy.ShouldYield(time.Now()) {
		tb.transport.wg.Go(tb.transport.yield)
	}
	if tb.needsEntry() {
		tb.transport.appendBarrier()
	}
	return true
}

// syncProxy passes Raft's state to the proxy. It returns false if this node is not the leader in that term, or the
// witness knows a newer term.
func (tb *tiebreaker) syncProxy(term uint64) bool {
	r, now := tb.transport.raft.Load(), time.Now()
	if r == nil {
		return false
	}
	last, committed := r.LastIndex(), r.CommitIndex()
	// Check leadership afterwards, or the indices could have come from another leader.
	if !tb.transport.isLeaderWith(tb.id, term) || !tb.proxy.ObserveLeader(now, term, committed) {
		return false
	}
	tb.proxy.ObserveEntries(now, last)
	return true
}

// needsEntry reports whether the proxy is waiting for a new log entry, which an idle ledger would never write.
// Replicating an entry reveals whether the other master has caught up or is unreachable.
func (tb *tiebreaker) needsEntry() bool {
	r := tb.transport.raft.Load()
	switch {
	case r.CommitIndex() < r.LastIndex():
		return false
	case tb.proxy.IsSolo():
		return tb.proxy.IsRejoining()
	}
	return tb.transport.hasSilentPeer()
}

func (tb *tiebreaker) query(req witness.PendingRequest) {
	for more := true; more; {
		resp, err := tb.transport.witness.query(tb.transport.ctx, tb.number, req.Request)
		if err != nil {
			tb.transport.log.Debug("witness request failed", "op", string(req.Op), "error", err)
			return // the proxy retries
		}
		req, more = tb.handleResponse(req, resp)
	}
}

// handleResponse passes a witness response to the proxy and returns its next request, if any.
func (tb *tiebreaker) handleResponse(req witness.PendingRequest, resp witness.Response) (next witness.PendingRequest, more bool) {
	tb.mu.Lock()
	before, first := tb.proxy.IsSolo(), tb.proxy.LastResponse().IsZero()
	next, more = tb.proxy.HandleResponse(time.Now(), req, resp)
	solo := tb.proxy.IsSolo()
	tb.mu.Unlock()
	tb.changed.Notify()
	switch {
	case solo && !before:
		tb.transport.log.Info("committing ledger writes without the other master")
	case before && !solo:
		tb.transport.log.Info("the other master has caught up")
	}
	if solo != before || first {
		tb.transport.notify()
	}
	return next, more
}

var errNotLeading = errors.New("this node is no longer the leader, or the tiebreaker was removed")

// waitForAck blocks until the tiebreaker may acknowledge all entries up to last.
func (tb *tiebreaker) waitForAck(term, last uint64) error {
	for {
		changed := tb.changed.Changed()
		if !tb.transport.isLeaderWith(tb.id, term) {
			return errNotLeading
		}
		if tb.canAck(term, last) {
			return nil
		}
		select {
		case <-changed:
		case <-tb.transport.ctx.Done():
			return tb.transport.ctx.Err()
		}
	}
}

func (tb *tiebreaker) canAck(term, last uint64) bool {
	tb.mu.Lock()
	defer tb.mu.Unlock()
	if term > tb.term {
		tb.term = term
		tb.elected.Notify()
	}
	return tb.syncProxy(term) && tb.proxy.HasLease(time.Now()) && tb.proxy.AckIndex() >= last
}

// requestVote requests the tiebreaker's vote or pre-vote. newest is the term to report to Raft.
func (tb *tiebreaker) requestVote(term uint64, pre bool) (granted bool, newest uint64, err error) {
	tb.mu.Lock()
	req := tb.proxy.Campaign(term, pre)
	tb.mu.Unlock()
	resp, err := tb.transport.witness.query(tb.transport.ctx, tb.number, req.Request)
	if err != nil { // retry now; Raft would wait for seconds
		resp, err = tb.transport.witness.query(tb.transport.ctx, tb.number, req.Request)
	}
	if err != nil {
		return false, 0, err
	}
	tb.handleResponse(req, resp)
	known := resp.Votes[witness.LogLedger].Term
	newest = max(term, known)
	if pre && !resp.Granted && known >= term {
		// In a pre-vote, Raft adopts a term only if it is higher than the one that it proposed.
		newest = known + 1
	}
	return resp.Granted, newest, nil
}

// isReady reports whether the tiebreaker could vote: the witness has responded recently and knows no newer term.
func (tb *tiebreaker) isReady() bool {
	tb.mu.Lock()
	defer tb.mu.Unlock()
	return tb.proxy.Term() == tb.term && time.Since(tb.proxy.LastResponse()) < witnessSilenceTimeout
}

// witnessSilenceTimeout is how long a witness may be silent before it is considered unreachable. The proxy queries it
// once a minute.
const witnessSilenceTimeout = 150 * time.Second

// isSolo reports whether this node is committing without the other master.
func (tb *tiebreaker) isSolo() bool {
	tb.mu.Lock()
	defer tb.mu.Unlock()
	return tb.transport.isLeaderWith(tb.id, tb.term) && tb.proxy.IsSolo()
}
