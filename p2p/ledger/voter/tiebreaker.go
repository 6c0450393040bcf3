package voter

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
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

// WitnessFunc puts a question to the ballot of a third voter.
type WitnessFunc func(context.Context, witness.Request) (witness.Response, error)

// Tiebreakers are the third voters of a site with two masters: what they promise lies with a witness (package witness). The
// zero value has none.
type Tiebreakers struct {
	mu        sync.Mutex
	number    int
	witnesses map[int]WitnessFunc
}

// Set has the third with this number vote beside two masters; 0 is for none. A ballot in another place is another voter,
// and has a new number. The former one answers until Raft has let it go.
func (ts *Tiebreakers) Set(number int, query WitnessFunc) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	if ts.number = number; number == 0 {
		return
	}
	if ts.witnesses == nil {
		ts.witnesses = map[int]WitnessFunc{}
	}
	ts.witnesses[number] = query
}

// desiredID returns the third that is to vote, "" for none.
func (ts *Tiebreakers) desiredID() raft.ServerID {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	if ts.number == 0 {
		return ""
	}
	return tiebreakerID(ts.number)
}

// witnessTimeout bounds one question to a ballot. Over a mobile network an answer takes most of a second. A candidate has time
// for two questions.
const witnessTimeout = 1500 * time.Millisecond

func (ts *Tiebreakers) query(ctx context.Context, number int, req witness.Request) (witness.Response, error) {
	ts.mu.Lock()
	query := ts.witnesses[number]
	ts.mu.Unlock()
	if query == nil {
		return witness.Response{}, fmt.Errorf("this node does not know the ballot of the third voter %d", number)
	}
	ctx, cancel := context.WithTimeout(ctx, witnessTimeout)
	defer cancel()
	return query(ctx, req)
}

// No peer ID begins with tiebreakerPrefix, so [PeerOf] fails for a third.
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

// candidateID is a voter's name on a ballot, never 0.
func candidateID(id raft.ServerID) uint64 {
	sum := sha256.Sum256([]byte(id))
	return max(1, binary.BigEndian.Uint64(sum[:8]))
}

// tiebreaker answers Raft on this machine in the name of the third voter. What it says, a [witness.Proxy] decides. Raft has two
// requests under way at most, a heartbeat and some entries, and each waits here until there is an answer: after an error
// Raft would ask again at growing distances.
type tiebreaker struct {
	id        raft.ServerID
	number    int
	transport *transport
	changed   notify.Notifier

	mu    sync.Mutex
	proxy *witness.Proxy
	term  uint64 // the newest in which this node led
}

func newTiebreaker(t *transport, id raft.ServerID, number int) *tiebreaker {
	return &tiebreaker{id: id, number: number, transport: t, proxy: witness.NewProxy(candidateID(t.self), t.peersCaughtUp)}
}

// run looks after the speaker, some times between two heartbeats.
func (tb *tiebreaker) run() {
	tick := time.NewTicker(tb.transport.timing.HeartbeatTimeout / 20)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			tb.poll()
			tb.changed.Notify()
		case <-tb.transport.ctx.Done():
			return
		}
	}
}

// poll has the speaker ask what it wants to know.
func (tb *tiebreaker) poll() {
	tb.mu.Lock()
	defer tb.mu.Unlock()
	if tb.term == 0 || !tb.syncProxy(tb.term) {
		return
	}
	if req, ok := tb.proxy.Next(time.Now()); ok {
		tb.transport.wg.Go(func() { tb.query(req) })
	}
	if tb.needsEntry() {
		tb.transport.appendBarrier()
	}
}

// syncProxy tells the speaker what Raft has. It returns false when this node does not lead in that term, or the ballot knows a
// newer one.
func (tb *tiebreaker) syncProxy(term uint64) bool {
	r, now := tb.transport.raft.Load(), time.Now()
	if r == nil {
		return false
	}
	last, committed := r.LastIndex(), r.CommitIndex()
	// Asked afterwards: else these could be what another leader has sent meanwhile.
	if !tb.transport.isLeaderWith(tb.id, term) || !tb.proxy.ObserveLeader(now, term, committed) {
		return false
	}
	tb.proxy.ObserveEntries(now, last)
	return true
}

// needsEntry tells whether the speaker waits for an entry, and an idle ledger writes none. An entry shows that the other
// master has everything again, or that it is away.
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
		resp, err := tb.transport.witnesses.query(tb.transport.ctx, tb.number, req.Request)
		if err != nil {
			tb.transport.log.Debug("the ballot does not answer", "op", string(req.Op), "error", err)
			return // the speaker asks again
		}
		req, more = tb.handleResponse(req, resp)
	}
}

// handleResponse hands an answer of the ballot to the speaker, and returns what the speaker asks then.
func (tb *tiebreaker) handleResponse(req witness.PendingRequest, resp witness.Response) (next witness.PendingRequest, more bool) {
	tb.mu.Lock()
	before, first := tb.proxy.IsSolo(), tb.proxy.LastResponse().IsZero()
	next, more = tb.proxy.HandleResponse(time.Now(), req, resp)
	solo := tb.proxy.IsSolo()
	tb.mu.Unlock()
	tb.changed.Notify()
	switch {
	case solo && !before:
		tb.transport.log.Info("this master decides without the other one")
	case before && !solo:
		tb.transport.log.Info("the other master has every decision again")
	}
	if solo != before || first {
		tb.transport.notify()
	}
	return next, more
}

var errNotLeading = errors.New("this node leads no more, or Raft has let the third voter go")

// waitForAck returns when the third voter has everything up to an entry, and may say so.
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
	tb.term = max(tb.term, term)
	return tb.syncProxy(term) && tb.proxy.HasLease(time.Now()) && tb.proxy.AckIndex() >= last
}

// requestVote asks for the vote of a term, or whether there would be one. Newest is the term of which Raft is to hear.
func (tb *tiebreaker) requestVote(term uint64, pre bool) (granted bool, newest uint64, err error) {
	tb.mu.Lock()
	req := tb.proxy.Campaign(term, pre)
	tb.mu.Unlock()
	resp, err := tb.transport.witnesses.query(tb.transport.ctx, tb.number, req.Request)
	if err != nil { // it got lost, and Raft itself would ask again only after seconds
		resp, err = tb.transport.witnesses.query(tb.transport.ctx, tb.number, req.Request)
	}
	if err != nil {
		return false, 0, err
	}
	tb.handleResponse(req, resp)
	newest = max(term, resp.Term)
	if pre && !resp.Granted && resp.Term >= term {
		// Raft has not taken the term yet for which it would stand, and takes one only if it is above that.
		newest = resp.Term + 1
	}
	return resp.Granted, newest, nil
}

// isReady tells whether the third could vote now: its ballot has answered, and knows no newer term than this node.
func (tb *tiebreaker) isReady() bool {
	tb.mu.Lock()
	defer tb.mu.Unlock()
	return tb.proxy.Term() == tb.term && time.Since(tb.proxy.LastResponse()) < witnessSilenceTimeout
}

// witnessSilenceTimeout is after what time without an answer a ballot does not count. The speaker asks once a minute.
const witnessSilenceTimeout = 150 * time.Second

// isSolo tells whether this node decides without the other master.
func (tb *tiebreaker) isSolo() bool {
	tb.mu.Lock()
	defer tb.mu.Unlock()
	return tb.transport.isLeaderWith(tb.id, tb.term) && tb.proxy.IsSolo()
}
