package founding

import "slices"

const (
	// maxAttempts limits the undecided bootstrap attempts that a node tracks. Every attempt is driven to commit or
	// abort, so there is rarely more than one.
	maxAttempts = 32
	// maxAborted limits the aborted attempts that a node records. It must never forget an abort, so at the limit it
	// stops accepting new attempts. Reaching the limit takes a day of failures at one attempt every ten seconds.
	maxAborted = 8192
	// promiseFanout is how many founders besides the proposer receive each transmission of a promise. If all did, N
	// founders would exchange N² messages twice a second, and be answered with certificates of N promises each. That
	// load delays the outcome, which causes further retransmissions.
	promiseFanout = 8
)

// attempts holds the undecided attempts by site ID.
type attempts map[string]*attempt

// promised returns the attempt that this node has promised to join, or nil.
func (all attempts) promised() *attempt {
	for _, a := range all {
		if a.Promise != nil {
			return a
		}
	}
	return nil
}

// attempt is a proposal to bootstrap a site that has neither committed nor aborted yet. It holds the persistent state,
// plus volatile state that may be lost in a crash.
type attempt struct {
	attemptState
	node         *node
	promises     map[string]Promise
	refusals     map[string]string // founder -> reason
	proposal     *proposal
	age          int    // ticks since first seen, or since startup
	absentTicks  int    // ticks for which a required founder was unreachable
	overdueTicks int    // ticks for which a takeover has been due
	backoff      int    // ticks to wait for the owner of a higher ballot
	highestRound uint64 // highest round that preempted this node
	promisesSent int    // position in the rotation of promiseRecipients
	yield        bool   // the proposer aborts in favour of another attempt
}

func newAttempt(n *node, s attemptState) *attempt {
	a := &attempt{attemptState: s, node: n, promises: make(map[string]Promise), refusals: make(map[string]string)}
	if s.Promise != nil {
		a.promises[s.Promise.Founder] = *s.Promise
	}
	return a
}

// tick retransmits unanswered messages and takes over a stalled attempt.
func (a *attempt) tick() {
	t := a.node.Ticks
	if a.age%t.Retry == 0 {
		a.resend()
	}
	a.age++
	if a.isMissingFounder() {
		a.absentTicks++
	} else {
		a.absentTicks = 0
	}
	if a.node.alive[a.Genesis.Proposer] && !a.canAbort() {
		a.overdueTicks = 0
	} else if a.overdueTicks++; a.overdueTicks > a.node.rank(a.Genesis.Founders)*t.Stagger+a.backoff || a.yield {
		if a.proposal == nil || a.proposal.ballot.Round == 0 {
			a.takeOver()
		}
	}
	a.advance()
}

// resend retransmits all unanswered messages.
func (a *attempt) resend() {
	g := a.Genesis
	if (a.isProposer() && a.Promise != nil) || a.proposal != nil {
		for _, id := range g.Founders {
			if _, ok := a.promises[id]; !ok && a.node.alive[id] && id != a.node.Self {
				a.node.send(id, message{Kind: kindPromiseRequest, Site: g.Site, Genesis: &g})
			}
		}
	}
	if a.Promise != nil {
		a.node.broadcast(a.promiseRecipients(), a.promiseMessage())
	}
	if a.proposal != nil {
		a.proposal.sendRequests(a.node, g)
	}
	a.advance()
}

// promiseRecipients returns the proposer and the next promiseFanout live founders. The rotation eventually reaches any
// founder that knows the outcome. A founder that takes over requests the promises that it lacks.
func (a *attempt) promiseRecipients() []string {
	g := a.Genesis
	others := slices.DeleteFunc(slices.Clone(g.Founders), func(id string) bool {
		return id == a.node.Self || id == g.Proposer || !a.node.alive[id]
	})
	if len(others) <= promiseFanout {
		return g.Founders
	}
	start, _ := slices.BinarySearch(others, a.node.Self) // differs between founders, which spreads the load
	recipients := []string{g.Proposer}
	for range promiseFanout {
		recipients = append(recipients, others[(start+a.promisesSent)%len(others)])
		a.promisesSent++
	}
	return recipients
}

func (a *attempt) promiseMessage() message {
	return message{Kind: kindPromised, Site: a.Genesis.Site, Promise: a.Promise}
}

func (a *attempt) isProposer() bool { return a.Genesis.Proposer == a.node.Self }

// isMissingFounder reports whether a founder that the attempt still needs is unreachable.
func (a *attempt) isMissingFounder() bool {
	return slices.ContainsFunc(a.node.unreachable(a.Genesis.Founders), func(id string) bool {
		_, promised := a.promises[id]
		return !promised || id == a.Genesis.Proposer
	})
}

func (a *attempt) canAbort() bool {
	return a.yield || a.absentTicks >= a.node.Ticks.Abort || a.age >= a.node.Ticks.Stall
}

func (a *attempt) takeOver() {
	a.LastRound = a.round() + 1
	a.overdueTicks, a.backoff = 0, 0
	a.proposal = newProposal(Ballot{Round: a.LastRound, By: a.node.Self})
	a.node.markDirty()
	a.resend()
}

// advance starts the voting phase once its preconditions hold.
func (a *attempt) advance() {
	g := a.Genesis
	complete := len(a.promises) == len(g.Founders)
	untouched := a.proposal == nil && a.round() == 0
	if untouched && complete && a.isProposer() {
		// Ballot 0 belongs to the proposer and can only carry "commit", so it needs no prepare phase.
		a.proposal = newProposal(Ballot{})
		a.proposal.startVoting(a.node, g, true, sortedValues(a.promises))
	}
	p := a.proposal
	if p == nil || p.voting || len(p.prepared) < g.quorum() {
		return
	}
	switch last := p.lastVote(); {
	case last != nil:
		p.startVoting(a.node, g, last.Commit, last.Promises)
	case complete:
		p.startVoting(a.node, g, true, sortedValues(a.promises))
	case a.canAbort():
		p.startVoting(a.node, g, false, nil)
	}
}

// maxRoundJump limits how far a ballot may exceed the highest known round. Otherwise a malicious peer could send the
// maximum round, which no ballot could preempt.
const maxRoundJump = 1 << 20

func (a *attempt) isPlausible(b Ballot) bool { return b.Round <= a.round()+maxRoundJump }

// round returns the highest known round.
func (a *attempt) round() uint64 { return max(a.highestRound, a.Prepared.Round, a.LastRound) }

// handleResponse processes a response or a founder's promise. It reports whether the masters have decided, in which
// case proposal.value is the outcome.
func (a *attempt) handleResponse(from string, msg message) (decided bool) {
	g, p := a.Genesis, a.proposal
	switch msg.Kind {
	case kindPromised:
		if _, known := a.promises[from]; known || msg.Promise.Founder != from ||
			verifyPromise(g, *msg.Promise, a.node.Verify) != nil {
			return false
		}
		a.promises[from] = *msg.Promise
		delete(a.refusals, from)
		a.advance()
	case kindRefused:
		a.handleRefusal(from, msg)
	case kindPrepared:
		preparing := p != nil && !p.voting && p.ballot == msg.Ballot
		if !preparing || !g.IsMaster(from) {
			return false
		}
		if msg.Accepted != nil && !msg.Accepted.isValid(g, a.node.Verify) {
			return false
		}
		p.prepared[from] = msg.Accepted
		a.advance()
	case kindPreempted:
		if p != nil && p.ballot.less(msg.Ballot) && a.isPlausible(msg.Ballot) {
			a.highestRound = max(a.highestRound, msg.Ballot.Round)
			a.proposal, a.overdueTicks, a.backoff = nil, 0, a.node.Ticks.Stagger
		}
	case kindVoted:
		return p != nil && p.recordVote(a.node, g, from, *msg.Vote)
	}
	return false
}

func (a *attempt) handleRefusal(from string, msg message) {
	if !a.Genesis.IsFounder(from) {
		return
	}
	a.refusals[from] = msg.Reason
	if a.isProposer() {
		// If the refusing node has promised to a proposer with a higher ID, that proposer will yield and release the
		// node soon. After any other refusal, this attempt must yield.
		a.yield = a.yield || msg.Genesis == nil || msg.Genesis.Proposer < a.node.Self
	}
}

// handleBallot is the Paxos acceptor: it answers prepare and accept requests.
func (a *attempt) handleBallot(from string, msg message) {
	g := a.Genesis
	if msg.Ballot.less(a.Prepared) {
		a.node.send(from, message{Kind: kindPreempted, Site: g.Site, Ballot: a.Prepared})
		return
	}
	a.Prepared = msg.Ballot
	a.node.markDirty()
	if msg.Kind == kindAccept {
		a.Accepted = msg.Accepted
		a.node.vote(from, g, *msg.Accepted)
		return
	}
	if from != a.node.Self {
		a.overdueTicks, a.backoff = 0, a.node.Ticks.Stagger // another node has taken over
	}
	a.node.send(from, message{Kind: kindPrepared, Site: g.Site, Ballot: msg.Ballot, Accepted: a.Accepted})
}
