package witness

import "time"

const (
	// LeaseDuration is for how long nobody else gets the vote after the ballot heard a leader. It is above SoloTimeout, so that a
	// leader which goes on alone still has it, and short, for it is the time that a site without its leader waits.
	LeaseDuration = 3 * time.Second

	// SoloTimeout is for how long an entry may wait for the other machine before this one asks to go on alone. A slow disk
	// takes some hundred milliseconds.
	SoloTimeout = 1500 * time.Millisecond

	// normalCommitDelay is for how long an entry may wait for the other machine as a matter of course. Until then no lease is needed:
	// else a site that writes all the time would ask with each write.
	normalCommitDelay = 500 * time.Millisecond

	// requestTimeout is after what time a question counts as lost. Over a mobile network an answer takes most of a second.
	requestTimeout = 2 * time.Second

	// leaderTimeout is after what time a local leader that says nothing leads no more. Leaders speak at least once a second.
	leaderTimeout = 4 * time.Second

	// keepaliveInterval is after what time a speaker that needs nothing asks whether the keeper is still there.
	keepaliveInterval = time.Minute

	// A machine that went on alone stays so for minSoloHold at least. Each time that it goes alone again soon, it rests twice
	// as long, up to maxSoloHold: writes pause for SoloTimeout whenever a machine that is too slow is taken back.
	minSoloHold = time.Second
	maxSoloHold = time.Minute
)

// Proxy answers in the name of the third voter, to the voter on its own machine alone. It is a pure state machine: it
// is told what the local voter says, what the ballot answers and what time it is. It remembers nothing that it could not
// ask again, so it can be started anew at any time.
type Proxy struct {
	self         uint64
	peerCaughtUp func() bool

	term         uint64    // the newest of which it has heard
	leaderTerm   uint64    // the term in which the local voter leads; 0: in none
	leaderSeenAt time.Time // when the local leader spoke last

	lastIndex    uint64    // the newest entry of the local leader
	committed    uint64    // the newest entry that counts
	pendingIndex uint64    // an entry that waits for the other machine, if it is above committed
	pendingSince time.Time // since when it waits

	synced       bool      // the ballot has heard that the local voter leads, and the speaker what became of each question
	leaseExpiry  time.Time // until then nobody else gets the vote
	soloRecorded bool      // the ballot says that this machine is alone
	solo         bool      // the third acknowledges what only this machine has
	rejoinIndex  uint64    // marked, and no longer alone: nothing above this entry was acknowledged for one machine. 0: unknown
	holdUntil    time.Time // until then the other machine is not taken back
	hold         time.Duration

	revision     uint64    // of the ballot
	seq          uint64    // of the question that is under way
	sentAt       time.Time // when it was asked; zero: it is answered
	lastResponse time.Time // when the ballot answered last
}

// NewProxy returns a speaker for the voter self. Near tells whether the other voter has nearly all entries: only then
// is it worth the pause to find out whether it has all. A new ballot needs a new speaker.
func NewProxy(self uint64, peerCaughtUp func() bool) *Proxy {
	return &Proxy{self: self, peerCaughtUp: peerCaughtUp}
}

// PendingRequest is a question under way.
type PendingRequest struct {
	Request
	seq    uint64
	sentAt time.Time
}

// Campaign is for a local voter that wants the vote of a term, or wants to know whether it would get it.
func (p *Proxy) Campaign(term uint64, pre bool) PendingRequest {
	op := OpVote
	if pre {
		op = OpPreVote
	}
	return PendingRequest{Request: Request{Op: op, From: p.self, Term: term, Revision: p.revision}}
}

// ObserveLeader takes down that the local voter leads in a term, and up to which entry all count. It returns false where
// somebody else was elected since, see [Proxy.IsLeader].
func (p *Proxy) ObserveLeader(now time.Time, term, committed uint64) bool {
	if term < p.term {
		return false
	}
	if term != p.leaderTerm {
		// What was asked and granted was so in another term.
		*p = Proxy{
			self: p.self, peerCaughtUp: p.peerCaughtUp,
			leaderTerm: term, seq: p.seq + 1, revision: p.revision, lastResponse: p.lastResponse,
		}
	}
	p.term, p.leaderSeenAt, p.committed = term, now, max(p.committed, committed)
	p.trackPending(now)
	return true
}

// ObserveEntries takes down that the local leader has entries up to last. What the same message says of committed ones must
// have been told before.
func (p *Proxy) ObserveEntries(now time.Time, last uint64) {
	p.lastIndex = max(p.lastIndex, last)
	p.trackPending(now)
}

// trackPending looks at one entry at a time. Under steady writes there is always one that waits, and none that waits for long.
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

// AckIndex returns up to which entry the third voter has all: what both machines have, or everything while this one
// goes on alone.
func (p *Proxy) AckIndex() uint64 {
	if p.solo {
		return p.lastIndex
	}
	return min(p.lastIndex, p.committed)
}

// HasLease tells whether the third voter may answer a heartbeat. If somebody else could lead already, the local voter would
// answer a read that is older than that one's writes. While this machine is alone nobody can, whatever the clocks say: it
// goes on even when the ballot is out of reach.
func (p *Proxy) HasLease(now time.Time) bool { return p.solo || now.Before(p.leaseExpiry) }

// IsLeader tells whether the local voter leads, as far as the ballot knows. Else the third voter says nothing to it, not even
// of the newer term: it leads no more soon, for want of answers. A witness that lies could else depose a leader at any time,
// and then give its vote to both machines.
func (p *Proxy) IsLeader() bool { return p.leaderTerm != 0 && p.leaderTerm == p.term }

// Term returns the newest term of which the speaker has heard.
func (p *Proxy) Term() uint64 { return p.term }

// IsSolo tells whether the ballot says that the local leader goes on without the other machine. That ends with the first
// new entry that both have.
func (p *Proxy) IsSolo() bool { return p.soloRecorded }

// IsRejoining tells whether the speaker waits for a new entry, which shows that the other machine has everything again. Who
// writes seldom has to write one then.
func (p *Proxy) IsRejoining() bool {
	leavingSolo := p.soloRecorded && !p.solo
	return leavingSolo && p.rejoinIndex > 0 && max(p.lastIndex, p.committed) <= p.rejoinIndex
}

// LastResponse returns when the ballot answered last.
func (p *Proxy) LastResponse() time.Time { return p.lastResponse }

// Next returns the question that the speaker has now, if it has one. Called some times in a second. While both machines
// run, and while one has gone on alone, it asks once a minute.
func (p *Proxy) Next(now time.Time) (PendingRequest, bool) {
	isLeader := p.IsLeader() && now.Sub(p.leaderSeenAt) < leaderTimeout
	if !isLeader || now.Sub(p.sentAt) < requestTimeout {
		return PendingRequest{}, false
	}
	if !p.sentAt.IsZero() { // it is lost, or was granted and the answer is lost
		p.synced = false
	}
	holdExpired := p.solo && !now.Before(p.holdUntil)
	if holdExpired && p.lastIndex > 0 && p.peerCaughtUp() {
		p.solo, p.rejoinIndex, p.pendingSince = false, p.lastIndex, now
	}
	waited, leavingSolo := p.pendingFor(now), p.soloRecorded && !p.solo
	needsLease := !p.solo && waited > normalCommitDelay && p.leaseExpiry.Sub(now) < LeaseDuration/2
	switch {
	case !p.synced:
		return p.newRequest(now, OpLead), true
	case !p.solo && waited > SoloTimeout, leavingSolo && p.rejoinIndex == 0:
		// Also where the ballot says so already: an OpExitSolo of before, perhaps of the speaker before this one, may still be
		// on its way. This voids it.
		return p.newRequest(now, OpEnterSolo), true
	case leavingSolo && p.committed > p.rejoinIndex:
		// The third has acknowledged no such entry before it counted. So the disk that made it count is the other one's.
		return p.newRequest(now, OpExitSolo), true
	case needsLease, now.Sub(p.lastResponse) >= keepaliveInterval:
		return p.newRequest(now, OpLead), true
	}
	return PendingRequest{}, false
}

func (p *Proxy) newRequest(now time.Time, op Op) PendingRequest {
	p.seq++
	p.sentAt = now
	return PendingRequest{Request{Op: op, From: p.self, Term: p.leaderTerm, Revision: p.revision}, p.seq, now}
}

// HandleResponse takes the ballot's answer, and returns the question that follows from it at once, if there is one. What
// [Proxy.AckIndex] returns may have changed.
func (p *Proxy) HandleResponse(now time.Time, req PendingRequest, resp Response) (PendingRequest, bool) {
	progressed := resp.Granted || resp.Revision > p.revision
	p.term, p.revision, p.lastResponse = max(p.term, resp.Term), max(p.revision, resp.Revision), now
	if req.Op == OpPreVote || req.Op == OpVote {
		return PendingRequest{}, false
	}
	// What an old answer says may have changed since. Its question may still be granted: the next OpLead tells.
	outstanding := req.seq == p.seq && !p.sentAt.IsZero()
	if !outstanding || req.Term != p.leaderTerm || p.leaderTerm != p.term {
		return PendingRequest{}, false
	}
	p.sentAt, p.soloRecorded = time.Time{}, resp.SoloVoter == p.self
	switch {
	case !p.soloRecorded:
		p.solo, p.rejoinIndex = false, 0
	case resp.Granted && req.Op == OpEnterSolo:
		p.enterSolo(now)
	}
	if resp.Granted && req.Op == OpLead {
		p.synced, p.leaseExpiry = true, req.sentAt.Add(LeaseDuration*9/10) // clocks run at different speeds
	}
	if !progressed {
		return PendingRequest{}, false // the same question would be refused again
	}
	return p.Next(now)
}

func (p *Proxy) enterSolo(now time.Time) {
	if now.Sub(p.holdUntil) > maxSoloHold {
		p.hold = 0
	}
	p.hold = min(max(2*p.hold, minSoloHold), maxSoloHold)
	p.solo, p.rejoinIndex, p.holdUntil = true, 0, now.Add(p.hold)
}
