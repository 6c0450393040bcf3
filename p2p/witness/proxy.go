package witness

import (
	"time"

	"github.com/muster-edge/muster/internal/backoff"
)

const (
	// LeaseDuration is how long the vote is withheld from other candidates after a leader's request. It exceeds
	// SoloTimeout, so that a leader still holds the lease when it enters solo mode. It is short because it delays
	// failover.
	LeaseDuration = 3 * time.Second

	// SoloTimeout is how long an entry may wait for the other machine before the proxy requests solo mode. A slow disk
	// takes a few hundred milliseconds.
	SoloTimeout = 1500 * time.Millisecond

	// normalCommitDelay is how long an entry may wait for the other machine before the proxy needs a lease. Without it,
	// a busy site would query the witness on every write.
	normalCommitDelay = 500 * time.Millisecond

	// requestTimeout is the time after which a request is considered lost. Over a mobile network, a response takes most
	// of a second.
	requestTimeout = 2 * time.Second

	// leaderTimeout is the time after which a silent local leader is assumed to have stepped down. Leaders send at
	// least one message per second.
	leaderTimeout = 4 * time.Second

	// keepaliveInterval is how often an idle proxy checks that the witness is reachable.
	keepaliveInterval = time.Minute

	// Solo mode lasts at least minSoloHold. That time doubles, up to maxSoloHold, whenever solo mode is re-entered soon
	// after it ended. This limits how often a slow machine can rejoin, which pauses writes for SoloTimeout each time.
	minSoloHold = time.Second
	maxSoloHold = time.Minute

	// yieldInterval is the minimum time between two transfers of the leadership, which a malicious witness could demand
	// constantly.
	yieldInterval = 15 * time.Second
)

// Proxy acts as the third voter towards the local voter. It is a pure state machine whose inputs are the local voter's
// messages, the witness's responses and the time. It can rebuild all of its state, so it may be restarted at any time.
type Proxy struct {
	log          Log
	self         string
	peerCaughtUp func() bool

	term         uint64    // highest term seen
	leaderTerm   uint64    // term in which the local voter leads, or 0
	leaderSeenAt time.Time // time of the local leader's last message

	lastIndex    uint64    // the local leader's last index
	committed    uint64    // the commit index
	pendingIndex uint64    // an entry that awaits the other machine, if above committed
	pendingSince time.Time // when pendingIndex started waiting

	leadConfirmed bool      // an OpLead was granted, and no request has been lost since
	leaseExpiry   time.Time // no other candidate gets the vote until then
	soloRecorded  bool      // the witness records that this machine is solo in this log
	isPeerSolo    bool      // the witness records that the other machine is
	nextYield     time.Time // earliest time to transfer the leadership to it
	solo          bool      // acknowledge entries that only this machine has
	rejoinIndex   uint64    // while leaving solo mode, the last index acknowledged solo; 0 if unknown
	holdUntil     time.Time // earliest time to leave solo mode
	hold          time.Duration

	revision     uint64    // of the vote state
	seq          uint64    // of the outstanding request
	sentAt       time.Time // when it was sent; zero if none is outstanding
	lastResponse time.Time // time of the witness's last response
}

// NewProxy returns the proxy for one log on the master self. peerCaughtUp reports whether the other master has nearly
// all entries; only then is leaving solo mode worth the pause in writes. A new vote state needs a new Proxy.
func NewProxy(log Log, self string, peerCaughtUp func() bool) *Proxy {
	return &Proxy{log: log, self: self, peerCaughtUp: peerCaughtUp}
}

// PendingRequest is a request that awaits its response.
type PendingRequest struct {
	Request
	seq    uint64
	sentAt time.Time
}

// Campaign returns the request for the local voter's vote or pre-vote in term.
func (p *Proxy) Campaign(term uint64, pre bool) PendingRequest {
	op := OpVote
	if pre {
		op = OpPreVote
	}
	return PendingRequest{Request: Request{Op: op, Log: p.log, From: p.self, Term: term, Revision: p.revision}}
}

// ObserveLeader records that the local voter leads in term with the given commit index. It returns false if a later
// term is known; see [Proxy.IsLeader].
func (p *Proxy) ObserveLeader(now time.Time, term, committed uint64) bool {
	if term < p.term {
		return false
	}
	if term != p.leaderTerm {
		// Requests and grants of an earlier term no longer apply.
		*p = Proxy{
			log: p.log, self: p.self, peerCaughtUp: p.peerCaughtUp, nextYield: p.nextYield,
			leaderTerm: term, seq: p.seq + 1, revision: p.revision, lastResponse: p.lastResponse,
		}
	}
	p.term, p.leaderSeenAt, p.committed = term, now, max(p.committed, committed)
	p.trackPending(now)
	return true
}

// ObserveEntries records that the local leader has entries up to last. Pass the same message's commit index to
// [Proxy.ObserveLeader] first.
func (p *Proxy) ObserveEntries(now time.Time, last uint64) {
	p.lastIndex = max(p.lastIndex, last)
	p.trackPending(now)
}

// trackPending tracks one uncommitted entry at a time. Under steady writes some entry is always pending, but none for
// long.
func (p *Proxy) trackPending(now time.Time) {
	if p.pendingIndex <= p.committed && p.lastIndex > p.committed {
		p.pendingIndex, p.pendingSince = p.lastIndex, now
	}
}

func (p *Proxy) pendingFor(now time.Time) time.Duration {
	if p.pendingIndex <= p.committed {
		return 0
	}
	return now.Sub(p.pendingSince)
}

// AckIndex returns the index that the third voter acknowledges: the last entry that both machines have or, in solo
// mode, the last entry.
func (p *Proxy) AckIndex() uint64 {
	if p.solo {
		return p.lastIndex
	}
	return min(p.lastIndex, p.committed)
}

// HasLease reports whether the third voter may respond to a heartbeat. If another leader could already exist, the local
// voter would serve stale reads. In solo mode none can, regardless of clocks, so the leader continues even if the
// witness is unreachable.
func (p *Proxy) HasLease(now time.Time) bool { return p.solo || now.Before(p.leaseExpiry) }

// IsLeader reports whether the local voter is the leader in the latest known term. If it is not, the third voter must
// send it nothing, not even the newer term. A deposed leader will soon step down anyway, for lack of responses.
// Forwarding the term would let a malicious witness depose a leader at any time, and then give its vote to both
// machines.
func (p *Proxy) IsLeader() bool { return p.leaderTerm != 0 && p.leaderTerm == p.term }

// Term returns the highest term that the proxy has seen.
func (p *Proxy) Term() uint64 { return p.term }

// IsSolo reports whether the witness records that the local leader commits this log without the other machine. That
// ends with the first new entry that both machines have.
func (p *Proxy) IsSolo() bool { return p.soloRecorded }

// ShouldYield reports whether the caller must now transfer the leadership to the other machine, and then returns false
// for a while. That machine was solo in this log, and has since voted for this one. Only as the leader can it prove that
// this one has caught up.
func (p *Proxy) ShouldYield(now time.Time) bool {
	if !p.IsLeader() || !p.isPeerSolo || now.Before(p.nextYield) {
		return false
	}
	p.nextYield = now.Add(yieldInterval)
	return true
}

// IsRejoining reports whether the proxy needs a new entry to prove that the other machine has caught up. A caller that
// rarely writes must then append one.
func (p *Proxy) IsRejoining() bool {
	return p.isLeavingSolo() && p.rejoinIndex > 0 && max(p.lastIndex, p.committed) <= p.rejoinIndex
}

// isLeavingSolo reports whether the proxy has stopped acknowledging solo, which the witness has yet to record.
func (p *Proxy) isLeavingSolo() bool { return p.soloRecorded && !p.solo }

// LastResponse returns the time of the witness's last response.
func (p *Proxy) LastResponse() time.Time { return p.lastResponse }

// Next returns the request to send now, if any. Call it several times per second. In a steady state, with both machines
// or in solo mode, it returns one request per minute.
func (p *Proxy) Next(now time.Time) (PendingRequest, bool) {
	isLeader := p.IsLeader() && now.Sub(p.leaderSeenAt) < leaderTimeout
	if !isLeader || now.Sub(p.sentAt) < requestTimeout {
		return PendingRequest{}, false
	}
	if !p.sentAt.IsZero() { // the request or its response was lost
		p.leadConfirmed = false
	}
	holdExpired := p.solo && !now.Before(p.holdUntil)
	if holdExpired && p.lastIndex > 0 && p.peerCaughtUp() {
		p.solo, p.rejoinIndex, p.pendingSince = false, p.lastIndex, now
	}
	waited := p.pendingFor(now)
	needsLease := !p.solo && waited > normalCommitDelay && p.leaseExpiry.Sub(now) < LeaseDuration/2
	switch {
	case !p.leadConfirmed:
		return p.newRequest(now, OpLead), true
	case !p.solo && waited > SoloTimeout, p.isLeavingSolo() && p.rejoinIndex == 0:
		// Send it even if solo mode is already recorded. It invalidates any OpExitSolo that is still in flight,
		// possibly from an earlier proxy.
		return p.newRequest(now, OpEnterSolo), true
	case p.isLeavingSolo() && p.committed > p.rejoinIndex:
		// The third voter did not acknowledge any uncommitted entry above rejoinIndex. If such an entry has been
		// committed, the other machine must therefore have it on disk.
		return p.newRequest(now, OpExitSolo), true
	case needsLease, now.Sub(p.lastResponse) >= keepaliveInterval:
		return p.newRequest(now, OpLead), true
	}
	return PendingRequest{}, false
}

func (p *Proxy) newRequest(now time.Time, op Op) PendingRequest {
	p.seq++
	p.sentAt = now
	return PendingRequest{Request{Op: op, Log: p.log, From: p.self, Term: p.leaderTerm, Revision: p.revision}, p.seq, now}
}

// HandleResponse processes the witness's response, and returns a follow-up request to send immediately, if any. It may
// change [Proxy.AckIndex].
func (p *Proxy) HandleResponse(now time.Time, req PendingRequest, resp Response) (PendingRequest, bool) {
	progressed := resp.Granted || resp.Revision > p.revision
	vote := resp.Votes[p.log]
	p.term, p.revision, p.lastResponse = max(p.term, vote.Term), max(p.revision, resp.Revision), now
	if req.Op == OpPreVote || req.Op == OpVote {
		return PendingRequest{}, false
	}
	// Ignore a stale response. The witness may still have granted its request; the next OpLead will reveal that.
	outstanding := req.seq == p.seq && !p.sentAt.IsZero()
	if !outstanding || req.Term != p.leaderTerm || p.leaderTerm != p.term {
		return PendingRequest{}, false
	}
	p.sentAt = time.Time{}
	p.soloRecorded = vote.Solo && resp.InSync[0] == p.self
	p.isPeerSolo = vote.Solo && !p.soloRecorded
	switch {
	case !p.soloRecorded:
		p.solo, p.rejoinIndex = false, 0
	case resp.Granted && req.Op == OpEnterSolo:
		p.enterSolo(now)
	}
	if resp.Granted && req.Op == OpLead {
		p.leadConfirmed, p.leaseExpiry = true, req.sentAt.Add(LeaseDuration*9/10) // margin for clock drift
	}
	if !resp.IsInSync(p.self) {
		p.sentAt = now // every request would be refused, so ask again only after requestTimeout
	}
	if !progressed {
		return PendingRequest{}, false // the same request would be refused again
	}
	return p.Next(now)
}

func (p *Proxy) enterSolo(now time.Time) {
	if now.Sub(p.holdUntil) > maxSoloHold {
		p.hold = 0
	}
	p.hold = backoff.Policy{Min: minSoloHold, Max: maxSoloHold}.Next(p.hold)
	p.solo, p.rejoinIndex, p.holdUntil = true, 0, now.Add(p.hold)
}
