package sim

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/muster-edge/muster/p2p/founding"
	"github.com/muster-edge/muster/roles"
)

const (
	raftTickInterval = 250 * time.Millisecond
	followInterval   = 500 * time.Millisecond
	entryOverhead    = 400 // bytes of an entry with its signature
	decisionSize     = 160
	heartbeatSize    = 120
)

// site is the Raft model of one site: its log and its coordinator. See the package comment.
type site struct {
	w        *world
	id       string
	cert     founding.Certificate
	servers  []server
	changing bool // a membership change is in progress

	entries []entry // entry 0 is genesis

	coordinator  int // -1: none
	term         int
	leaderBootID int           // the coordinator's boot when it was elected
	leaderSince  time.Duration // on the coordinator's clock
	lastQuorumAt time.Duration // last time that it reached a quorum
	electAt      time.Duration

	queue       []*proposal
	committing  bool
	uncommitted []*proposal // left by a former coordinator; they may still commit
	planning    bool
	planAt      time.Duration
	planIndex   int // index of the last committed plan

	replaced int // number of replaced masters

	invariants invariantState
}

// entry is one committed entry, and the state after it.
type entry struct {
	state *roles.State
	size  int
	at    time.Duration
	mark  string // tags a decision that a test tracks
}

// proposal is a pending transaction. apply returns the new state, or nil if a precondition no longer holds.
type proposal struct {
	description string
	apply       func(roles.State) *roles.State
	size        int
	mark        string
	done        func(index int) // called with the committed index, or -1 if rejected
	attempts    int             // how often it has been proposed
	waited      time.Duration   // for a coordinator
}

// site returns the site of a certificate, creating it if necessary.
func (w *world) site(cert founding.Certificate) *site {
	id := cert.Genesis.Site
	if s := w.sites[id]; s != nil {
		return s
	}
	policy, err := roles.ParsePolicy(cert.Genesis.Policy)
	if err != nil {
		w.violate("site %s has an invalid policy: %v", id, err)
	}
	policy.Range = netip.MustParsePrefix(cert.Genesis.Range)
	state := &roles.State{Policy: policy, Table: w.cfg.Table}
	s := &site{w: w, id: id, cert: cert, coordinator: -1, electAt: w.now}
	for _, m := range cert.Genesis.Masters {
		state.FoundingMasters = append(state.FoundingMasters, roles.NodeID(m))
		s.servers = append(s.servers, server{node: w.nodes[w.byID[m]], incarnation: 1, isVoter: true})
	}
	for _, f := range cert.Genesis.Founders {
		state.Members = append(state.Members, w.member(w.byID[f], 1))
	}
	s.entries = []entry{{state: state, size: 4096, at: w.now}}
	s.invariants = newInvariantState()
	w.sites[id] = s
	w.siteOrder = append(w.siteOrder, s)
	s.tick()
	return s
}

func (s *site) head() int { return len(s.entries) - 1 }

func (s *site) hasLeader() bool {
	if s.coordinator < 0 {
		return false
	}
	n := s.w.nodes[s.coordinator]
	return n.up && n.bootID == s.leaderBootID
}

// tick runs Raft's timers: the lease, heartbeats and elections.
func (s *site) tick() {
	defer s.w.after(raftTickInterval, s.tick)
	timing := s.w.cfg.ledger
	switch {
	case s.coordinator >= 0 && !s.hasLeader():
		s.stepDown()
	case s.coordinator >= 0 && s.hasQuorum(s.w.nodes[s.coordinator]):
		s.lastQuorumAt = s.w.now
		s.replicate()
		s.reconcileVoters()
	case s.coordinator >= 0 && s.w.now-s.lastQuorumAt > timing.LeaderLeaseTimeout:
		s.stepDown()
	case s.coordinator < 0 && s.w.now >= s.electAt:
		s.elect()
	}
}

// stepDown removes the leader. Uncommitted proposals may be on a voter's disk, so the next coordinator may commit them.
func (s *site) stepDown() {
	s.coordinator, s.committing = -1, false
	s.uncommitted = append(s.uncommitted, s.queue...)
	s.queue = nil
	s.electAt = s.w.now + s.w.randomDuration(s.w.cfg.ledger.HeartbeatTimeout, 2*s.w.cfg.ledger.HeartbeatTimeout)
}

// electable returns the voters that can become leader: they reach a quorum and have every committed entry.
func (s *site) electable() (all []*node) {
	for _, n := range s.voters() {
		if n.disk.raftIndex >= s.head() && s.hasQuorum(n) && n.fsync < s.w.cfg.ledger.HeartbeatTimeout {
			all = append(all, n)
		}
	}
	return all
}

// elect makes a random electable voter the leader.
func (s *site) elect() {
	if eligible := s.electable(); len(eligible) > 0 {
		s.becomeLeader(eligible[s.w.rand.IntN(len(eligible))])
	}
}

func (s *site) becomeLeader(c *node) {
	s.coordinator, s.leaderBootID, s.leaderSince, s.lastQuorumAt = c.index, c.bootID, c.clock(), s.w.now
	s.term++
	s.w.trace("site %s: %s is coordinator, term %d", s.id, c, s.term)
	if s.w.foundedAt == 0 {
		s.w.foundedAt = s.w.now
	}
	for _, p := range s.uncommitted {
		if s.w.rand.IntN(2) == 0 {
			s.queue = append(s.queue, p)
		}
	}
	s.uncommitted = nil
	c.after(c.fsync, func() { // the term's first entry, which applies all earlier committed ones
		if s.coordinator == c.index {
			c.applyUpTo(s.head())
			s.pushToFollowers(c.index)
			s.wake()
		}
	})
	s.commit()
}

// replicate brings lagging servers up to date, and accounts for heartbeat traffic.
func (s *site) replicate() {
	c := s.w.nodes[s.coordinator]
	c.lastLeaderContact = c.clock()
	for _, v := range s.servers {
		n := v.node
		if n == c || !s.isServing(v) || !s.w.isConnected(c.index, n.index) {
			continue
		}
		n.lastLeaderContact = n.clock()
		c.bytes[trafficLedger] += heartbeatSize / 2 // one heartbeat per 500 ms; see ledger.DefaultTiming
		n.bytes[trafficLedger] += heartbeatSize / 2
		if n.disk.raftIndex < s.head() {
			head := s.head()
			s.w.send(c.index, n.index, trafficLedger, heartbeatSize, func() {
				n.after(n.fsync, func() {
					if s.isServing(v) {
						n.disk.raftIndex = max(n.disk.raftIndex, head)
					}
				})
			})
		}
	}
}

// propose sends a transaction to the coordinator, which the proposer finds through any voter.
func (s *site) propose(from int, p *proposal) {
	if !s.hasLeader() {
		if p.waited += followInterval; p.waited < s.w.cfg.ledger.ProposeTimeout {
			s.w.nodes[from].after(followInterval, func() { s.propose(from, p) })
		}
		return
	}
	to, bootID := s.coordinator, s.leaderBootID
	s.w.send(from, to, trafficLedger, p.size, func() {
		if s.coordinator != to || s.leaderBootID != bootID {
			return
		}
		s.queue = append(s.queue, p)
		s.commit()
		// A proposer retries if it gets no response, so duplicates must have no effect.
		if p.attempts++; p.attempts == 1 && s.w.rand.Float64() < s.w.cfg.duplicateRate {
			s.w.after(s.w.randomDuration(0, 20*time.Second), func() {
				if s.hasLeader() {
					again := *p
					again.done = func(int) {}
					s.queue = append(s.queue, &again)
					s.commit()
				}
			})
		}
	})
}

// commit replicates all queued proposals as one batch, and applies them once a majority has them on disk.
func (s *site) commit() {
	if s.committing || len(s.queue) == 0 || !s.hasLeader() {
		return
	}
	batch := s.queue
	s.queue = nil
	size := 0
	for _, p := range batch {
		size += p.size
	}
	c := s.w.nodes[s.coordinator]
	var acks []time.Duration
	for _, n := range s.voters() {
		if !s.w.isConnected(c.index, n.index) || n.disk.raftIndex < s.head() {
			continue
		}
		delay := n.fsync
		if n != c {
			c.bytes[trafficLedger] += int64(size)
			delay += s.w.latency(c.index, n.index) + s.w.latency(n.index, c.index)
			for rto := retransmitTimeout; s.w.rand.Float64() < s.w.net.loss && rto < 8*retransmitTimeout; rto *= 2 {
				delay += rto
			}
		}
		acks = append(acks, delay)
	}
	quorum := majority(s.servers)
	if len(acks) < quorum {
		s.uncommitted = append(s.uncommitted, batch...)
		return
	}
	slices.Sort(acks)
	s.committing = true
	term := s.term
	s.w.after(acks[quorum-1], func() {
		if s.term != term || !s.hasLeader() || !s.hasQuorum(c) {
			s.uncommitted = append(s.uncommitted, batch...)
			s.committing = false
			return
		}
		s.committing = false
		s.apply(batch)
		s.commit()
	})
}

// apply appends an entry for each proposal whose preconditions still hold.
func (s *site) apply(batch []*proposal) {
	c := s.w.nodes[s.coordinator]
	if !s.hasQuorum(c) {
		s.w.violate("site %s committed an entry without quorum", s.id)
	}
	for _, p := range batch {
		before := s.entries[s.head()].state
		next := p.apply(*before)
		if next == nil {
			if p.done != nil {
				p.done(-1)
			}
			continue
		}
		s.entries = append(s.entries, entry{state: next, size: p.size, at: s.w.now, mark: p.mark})
		s.checkEntry(p.description)
		if p.done != nil {
			p.done(s.head())
		}
	}
	// Every voter that acknowledged the batch has it.
	for _, n := range s.voters() {
		if s.w.isConnected(c.index, n.index) {
			n.disk.raftIndex = s.head()
		}
	}
	c.applyUpTo(s.head())
	s.pushToFollowers(s.coordinator)
}

// pushToFollowers sends new entries to all followers of a server.
func (s *site) pushToFollowers(server int) {
	from := s.w.nodes[server]
	for _, n := range s.w.nodes {
		if n.up && n.disk.site == s && n.index != server && n.server == server && n.serverBootID == from.bootID {
			s.push(from, n)
		}
	}
}

// push sends a follower its missing entries, in order.
func (s *site) push(from, to *node) {
	head := from.disk.appliedIndex
	if head <= to.receiving {
		return
	}
	size := 0
	for i := to.receiving + 1; i <= head; i++ {
		size += s.entries[i].size
	}
	first := to.receiving
	to.receiving = head
	s.w.send(from.index, to.index, trafficLedger, size, func() {
		if to.server != from.index {
			return
		}
		if first > max(to.disk.appliedIndex, to.receiving) {
			return
		}
		to.lastReceived = to.clock()
		to.after(to.fsync, func() {
			if head > to.disk.appliedIndex {
				to.applyUpTo(head)
				s.pushToFollowers(to.index) // a voter's own followers
			}
		})
	})
}

// applyUpTo applies and persists the entries up to index in the node's replica.
func (n *node) applyUpTo(index int) {
	if index < n.disk.appliedIndex {
		n.w.violate("the ledger replica of %s regressed from index %d to %d", n, n.disk.appliedIndex, index)
		return
	}
	s := n.disk.site
	for i := n.disk.appliedIndex + 1; i <= index; i++ {
		if s.entries[i].mark != "" {
			n.w.replicaCount[s.entries[i].mark]++
			if n.w.replicaCount[s.entries[i].mark] == n.w.upMembers(s) {
				n.w.replicatedAt[s.entries[i].mark] = n.w.now
			}
		}
	}
	n.disk.appliedIndex = index
	n.receiving = max(n.receiving, index)
	if n.server < 0 {
		n.receiving = index
	}
	n.reconcileVoter()
	n.w.recordAssigned(n)
}

// follow keeps one replication stream open. A voter replicates from the coordinator, and other nodes from a random
// voter. A leaderless voter may have been removed while it was offline, so it behaves like a non-voter.
func (n *node) follow() bool {
	s := n.disk.site
	if s != nil {
		n.reconcileVoter()
	}
	if s == nil || s.coordinator == n.index {
		n.server = -1
		return true
	}
	timing := n.w.cfg.ledger
	voter := n.disk.incarnation != 0 && !n.isLeaderless()
	if n.server >= 0 {
		server := n.w.nodes[n.server]
		silent := n.clock()-n.lastReceived > 2*timing.KeepaliveInterval+time.Second
		lost := n.gossip != nil && n.gossip.views[n.server].state == dead &&
			n.serverSince < n.gossip.views[n.server].since
		// A server closes its streams if it is no longer a voter or has no leader.
		useless := server.up && (server.bootID != n.serverBootID || server.disk.incarnation == 0 || server.isLeaderless())
		if voter && s.hasLeader() && n.server != s.coordinator || silent || lost || useless {
			n.server = -1
		} else if server.up && n.w.isConnected(n.index, n.server) {
			// The stream delivers either a keepalive or, after a partition has healed, the pending entries.
			if n.clock()-n.lastReceived > timing.KeepaliveInterval {
				n.lastReceived = n.clock()
				server.bytes[trafficLedger] += 60
			}
			if n.disk.appliedIndex < server.disk.appliedIndex && n.receiving >= server.disk.appliedIndex && n.w.rand.Float64() < 0.1 {
				n.receiving = n.disk.appliedIndex // the stream retransmits the lost entries
			}
			s.push(server, n)
		}
	}
	if n.server >= 0 {
		return true
	}
	var eligible []int
	for _, m := range s.voters() {
		// The real follower moves on to the next voter if it cannot open a stream.
		canOpenStream := m != n && n.known[m.index] && n.w.isConnected(n.index, m.index)
		if canOpenStream && (!voter || m.index == s.coordinator) {
			eligible = append(eligible, m.index)
		}
	}
	if len(eligible) == 0 {
		return true
	}
	server := n.w.nodes[eligible[n.w.rand.IntN(len(eligible))]]
	n.server, n.serverBootID, n.serverSince = server.index, server.bootID, n.clock()
	n.lastReceived, n.receiving = n.serverSince, n.disk.appliedIndex
	s.push(server, n)
	return true
}

// enrol forwards a joining node's request through the member via. done receives the index of the resulting entry.
func (s *site) enrol(via, joiner int, done func(index int)) {
	id := roles.NodeID(s.w.nodes[joiner].id)
	for _, m := range s.entries[s.head()].state.Members {
		if m.ID == id {
			done(s.head())
			return
		}
	}
	s.propose(via, &proposal{
		description: fmt.Sprintf("enrol n%d", joiner+1), size: entryOverhead + enrolSize,
		apply: func(state roles.State) *roles.State {
			if slices.ContainsFunc(state.Members, func(m roles.Member) bool { return m.ID == id }) {
				return nil
			}
			next := state
			next.Members = append(slices.Clip(state.Members), s.w.member(joiner, uint64(s.head()+2)))
			return &next
		},
		done: done,
	})
}
