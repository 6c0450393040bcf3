package vip

import (
	"cmp"
	"slices"
	"time"

	"github.com/muster-edge/muster/roles"
)

// Lease is a node's right to the address. The zero value is none.
type Lease struct {
	// Claim is new each time that the node acquires the lease.
	Claim uint64
	// Expiry is when the lease ends, unless it is Permanent.
	Expiry    time.Time
	Permanent bool
}

// IsHeld reports whether l is a lease.
func (l Lease) IsHeld() bool { return l.Claim != 0 }

// Lifetime returns the lifetime for an address that is assigned at now, in whole seconds. It is 0 if too little of the
// lease remains.
func (l Lease) Lifetime(now time.Time) int {
	return max(0, int((l.Expiry.Sub(now)+lifetimeSlack)/time.Second))
}

// Node is one master's part in the protocol. It is not safe for concurrent use. All times are on its monotonic clock.
//
// After each call, the caller must first make the address agree with [Node.Lease], then send [Node.TakeMessages], and
// call [Node.Tick] at [Node.NextTick].
type Node struct {
	self    roles.NodeID
	random  func() uint64
	config  Config
	fitness Fitness
	voter   Voter

	claim    claim   // zero while this node follows another, or queries
	rounds   []round // the recent queries, or the requests of claim
	nextSend time.Time
	outbox   []Envelope

	isSuccessor   bool      // the last holder named this node
	queryingSince time.Time // zero while a claim is being renewed
}

// claim is an attempt to acquire the lease, and all its renewals.
type claim struct {
	id       uint64
	lease    Lease
	deadline time.Time // when the claim ends without another majority
	settled  bool      // see [Node.IsSettled]

	peers       map[roles.NodeID]peer
	betterSince time.Time // since when a better master has been reachable
}

// peer is the last grant of another node.
type peer struct {
	grantedAt time.Time
	version   uint64
	fitness   Fitness
}

// round is a Query or Request, and its replies.
type round struct {
	id      uint64
	sent    time.Time
	granted []roles.NodeID
	// informed are those of granted that have stored the round's version.
	informed []roles.NodeID
}

// NewNode returns a node that starts at now. random supplies claims and round IDs, which must not repeat, even across
// nodes and restarts.
func NewNode(now time.Time, self roles.NodeID, random func() uint64) *Node {
	return &Node{self: self, random: random, voter: NewVoter(now)}
}

// Resume continues the permanent lease of this node's previous process, which left the address assigned and so has
// promised nothing to another. It must follow the first [Node.Configure], and does nothing unless the node is still the
// only master.
func (n *Node) Resume(now time.Time) {
	if n.config.isAlone(n.self) && n.isCandidate() {
		n.voter = Voter{}
		n.startClaim(now)
	}
}

// Configure sets the node's inputs.
func (n *Node) Configure(now time.Time, config Config, fitness Fitness) {
	if config.Version != n.config.Version || (n.claim.lease.Permanent && !config.isAlone(n.self)) {
		if n.claim.lease.Permanent {
			n.startRound(now, Request) // the last one may be long ago
		}
		n.rounds = nil
		n.nextSend = now
		n.claim.lease.Permanent = false
		n.claim.settled = false
	}
	n.config = config
	n.fitness = fitness
	n.Tick(now)
}

// Tick performs whatever is due at now.
func (n *Node) Tick(now time.Time) {
	switch c := &n.claim; {
	case c.id == 0:
		if n.isCandidate() && !now.Before(n.nextQuery()) {
			n.startRound(now, Query)
		}
	case !c.lease.Permanent && !now.Before(c.deadline):
		n.release(now)
	case !n.isCandidate() || n.isHandoverDue(now):
		n.release(now)
	case !now.Before(n.nextSend):
		n.startRound(now, Request)
	}
}

// NextTick returns when [Node.Tick] is next due, or the zero time if only a message or new inputs can change anything.
func (n *Node) NextTick() time.Time {
	switch c := &n.claim; {
	case c.id == 0 && n.isCandidate():
		return n.nextQuery()
	case c.id == 0, c.lease.Permanent:
		return time.Time{}
	case c.deadline.Before(n.nextSend):
		return c.deadline
	}
	return n.nextSend
}

// Receive processes a message from a master or the witness. The caller must have authenticated from.
func (n *Node) Receive(now time.Time, from roles.NodeID, m Message) {
	n.Tick(now) // the process may have been stopped for a while
	if m.Kind == Reply {
		n.countReply(now, from, m)
		return
	}
	isContending := n.claim.id != 0 && !n.claim.lease.IsHeld()
	hasPrecedence := m.Holding || from < n.self
	if m.Kind == Request && isContending && hasPrecedence {
		n.release(now) // otherwise the vote could stay split
	}
	reply := n.voter.Handle(now, n.config.Version, m)
	if m.Claim != 0 && m.Claim == n.voter.claim {
		n.isSuccessor = m.Successor
		n.rounds = nil
		n.queryingSince = time.Time{}
		n.nextSend = now
	}
	if m.Kind != Release {
		reply.Fitness = n.fitness
		n.outbox = append(n.outbox, Envelope{from, reply})
	}
}

// Stop ends the node's claim because its process is about to exit. It keeps a permanent lease, for [Node.Resume].
func (n *Node) Stop(now time.Time) {
	if n.claim.id != 0 && !n.claim.lease.Permanent {
		n.release(now)
	}
}

// Lease returns the node's lease, as of the last call.
func (n *Node) Lease() Lease { return n.claim.lease }

// TakeMessages returns the messages to send, and forgets them. They may be lost.
func (n *Node) TakeMessages() []Envelope {
	messages := n.outbox
	n.outbox = nil
	return messages
}

// IsSettled reports whether this node holds the lease, and none can be granted under an older version of the voters.
func (n *Node) IsSettled() bool { return n.claim.settled }

// HasRelief reports whether this node holds the lease, and another master could serve as much if this one left.
func (n *Node) HasRelief(now time.Time) bool {
	id, other := n.successor(now)
	return id != "" && other.compare(Fitness{Reach: n.fitness.Reach, Service: n.fitness.Service, Leaving: true}) > 0
}

// Reachable returns the number of other masters that currently grant this node's lease.
func (n *Node) Reachable(now time.Time) (count int) {
	for _, id := range n.config.Candidates {
		if now.Sub(n.claim.peers[id].grantedAt) < peerTimeout {
			count++
		}
	}
	return count
}

func (n *Node) isCandidate() bool {
	return len(n.config.Voters) > 0 && slices.Contains(n.config.Candidates, n.self)
}

// nextQuery returns when a node without a claim next queries. The masters are staggered, so that they rarely contend.
func (n *Node) nextQuery() time.Time {
	delay := successorDelay
	if !n.isSuccessor {
		delay = candidateDelay + time.Duration(slices.Index(n.config.Candidates, n.self))*candidateStagger
	}
	if n.fitness.Reach == ReachNoLink {
		delay += noLinkDelay
	}
	return later(n.voter.until.Add(delay), n.nextSend)
}

func (n *Node) startClaim(now time.Time) {
	n.claim = claim{id: n.random() | 1, deadline: now.Add(claimTimeout), peers: map[roles.NodeID]peer{}}
	n.rounds = nil
	n.queryingSince = time.Time{}
	n.startRound(now, Request)
}

// startRound sends a Query or Request to all participants, including this node's own voter.
func (n *Node) startRound(now time.Time, kind Kind) {
	n.nextSend = now.Add(retryInterval)
	if kind == Query {
		n.queryingSince = cmp.Or(n.queryingSince, now)
		if now.Sub(n.queryingSince) >= fastQueryPeriod {
			n.nextSend = now.Add(renewInterval)
		}
	}
	m := Message{Kind: kind, Round: n.random(), Claim: n.claim.id, Holding: n.claim.lease.IsHeld()}
	n.rounds = slices.DeleteFunc(n.rounds, func(r round) bool { return now.Sub(r.sent) >= LeaseDuration })
	n.rounds = append(n.rounds, round{id: m.Round, sent: now})
	n.countReply(now, n.self, n.broadcast(now, m))
}

// release ends the claim.
func (n *Node) release(now time.Time) {
	n.broadcast(now, Message{Kind: Release, Claim: n.claim.id})
	n.claim = claim{}
	n.rounds = nil
	n.isSuccessor = false
}

// broadcast queues m for the other participants, and returns the reply of this node's own voter.
func (n *Node) broadcast(now time.Time, m Message) Message {
	m.Version = n.config.Version
	successor, _ := n.successor(now)
	for _, id := range n.config.Participants() {
		// The witness is usually behind the uplink, which may be metered.
		_, isWitness := roles.ParseWitnessVoter(id)
		skip := isWitness && m.Kind == Request && !n.needsWitness(now)
		if id != n.self && !skip {
			m.Successor = id == successor
			n.outbox = append(n.outbox, Envelope{id, m})
		}
	}
	return n.voter.Handle(now, n.config.Version, m)
}

// needsWitness reports whether the masters alone did not grant the last request.
func (n *Node) needsWitness(now time.Time) bool {
	granted := []roles.NodeID{n.self}
	for _, id := range n.config.Candidates {
		if now.Sub(n.claim.peers[id].grantedAt) < renewInterval+retryInterval/2 {
			granted = append(granted, id)
		}
	}
	return !n.config.isQuorum(granted)
}

// countReply adds a reply to its round, and acts on a majority.
func (n *Node) countReply(now time.Time, from roles.NodeID, m Message) {
	i := slices.IndexFunc(n.rounds, func(r round) bool { return r.id == m.Round })
	if i < 0 || !m.Granted {
		return
	}
	r := &n.rounds[i]
	c := &n.claim
	r.granted = append(r.granted, from)
	if m.Version == n.config.Version {
		r.informed = append(r.informed, from)
	}
	if c.id != 0 && from != n.self {
		c.peers[from] = peer{grantedAt: now, version: m.Version, fitness: m.Fitness}
	}
	switch expiry := r.sent.Add(LeaseDuration); {
	case !n.config.isQuorum(r.granted) || !now.Before(expiry):
	case c.id == 0:
		n.startClaim(now)
	default:
		c.lease = Lease{Claim: c.id, Expiry: later(c.lease.Expiry, expiry), Permanent: n.config.isAlone(n.self)}
		c.deadline = c.lease.Expiry
		n.nextSend = later(n.nextSend, r.sent.Add(renewInterval))
		c.settled = c.settled || isMajority(r.informed, n.config.Voters)
	}
}

// successor returns the best other master that is reachable and has a link, or "" if there is none.
func (n *Node) successor(now time.Time) (best roles.NodeID, fitness Fitness) {
	for _, id := range n.config.Candidates {
		p := n.claim.peers[id]
		isUsable := now.Sub(p.grantedAt) < peerTimeout && p.version == n.config.Version
		if isUsable && p.fitness.Reach != ReachNoLink && p.fitness.compare(fitness) > 0 {
			best = id
			fitness = p.fitness
		}
	}
	return best, fitness
}

// isHandoverDue reports whether a better master has been reachable for long enough. Among equals the address stays.
func (n *Node) isHandoverDue(now time.Time) bool {
	id, fitness := n.successor(now)
	if id == "" || fitness.compare(n.fitness) <= 0 || !n.claim.lease.IsHeld() {
		n.claim.betterSince = time.Time{}
		return false
	}
	n.claim.betterSince = cmp.Or(n.claim.betterSince, now)
	return now.Sub(n.claim.betterSince) >= n.fitness.patience()
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
