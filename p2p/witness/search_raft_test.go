package witness_test

// entry is a log entry, and stands for the whole log up to it. Nobody changes an entry.
type entry struct {
	previous    *entry
	index, term uint8
	// voters is the newest configuration, and records the ledger's state, as of this entry.
	voters  voters
	records records
}

// contains reports whether the log that ends with e includes the log that ends with other.
func (e *entry) contains(other *entry) bool {
	for e.index > other.index {
		e = e.previous
	}
	return e == other
}

// isUpToDate is Raft's comparison of a candidate's log with a voter's.
func (e *entry) isUpToDate(voter *entry) bool {
	return e.term > voter.term || (e.term == voter.term && e.index >= voter.index)
}

type role uint8

const (
	follower  role = iota
	candidate      // has all the votes that it needs, except the tiebreaker's
	leader
)

// replica is a Raft node.
type replica struct {
	last, committed *entry
	// proxy is nil unless the node has asked a tiebreaker for its vote, or has led beside one, in this term.
	proxy *proxyState
	term  uint8
	role  role
	// tiebreakerAck is the highest uncommitted index that the tiebreaker has acknowledged to this leader, or 0. It
	// outlives the proxy.
	tiebreakerAck uint8
}

// configuration returns the voters that a node counts. hashicorp/raft uses a configuration as soon as it is appended,
// and etcd once it is applied.
func (s *state) configuration(id replicaID) voters {
	if id.log == ledger {
		return s.replica(id).last.voters
	}
	return s.replica(id).committed.voters
}

// isIdleLeader reports whether a node leads and has committed all of its entries. Only then may it change the voters.
func (r *replica) isIdleLeader() bool { return r.role == leader && r.last == r.committed }

func (m *model) raftSteps(s *state, id replicaID) {
	if !s.hungDisks.has(id.machine) {
		m.campaign(s, id)
	}
	if s.replica(id).role != leader {
		return
	}
	for peer := range (s.configuration(id) & machines &^ setOf(id.machine)).members() {
		m.replicate(s, id, replicaID{peer, id.log})
	}
	if !s.hungDisks.has(id.machine) {
		m.write(s, id)
		m.commit(s, id)
	}
}

// campaign holds an election with each smallest majority. The candidate tries its next term, and also one above every
// term in use, as it would after some refusals.
func (m *model) campaign(s *state, id replicaID) {
	all := s.configuration(id)
	if s.left.elections == 0 || !all.has(id.machine) {
		return
	}
	own, highest := s.replica(id).term, s.highestTerm(id.log)
	for majority := range all.subsets() {
		if !majority.has(id.machine) || majority.size() != all.size()/2+1 {
			continue
		}
		m.collectVotes(*s, id, own+1, majority)
		if highest > own {
			m.collectVotes(*s, id, highest+1, majority)
		}
	}
}

func (s *state) highestTerm(log logID) (term uint8) {
	for _, id := range allMachines {
		term = max(term, s.replicas[id][log].term)
	}
	return term
}

func (m *model) collectVotes(s state, id replicaID, term uint8, majority voters) {
	s.left.elections--
	r := s.replica(id)
	for machine := range (majority & machines).members() {
		voter := replicaID{machine, id.log}
		isWilling := s.replica(voter).term < term && r.last.isUpToDate(s.replica(voter).last)
		if !isWilling || s.hungDisks.has(machine) {
			return
		}
		m.stepDown(&s, voter, term)
	}
	told := m.tell("", "%v campaigns in term %d for the votes of %v", id, term, majority)
	if majority&tiebreakers == 0 {
		m.becomeLeader(&s, id)
		m.emit(s, m.tell(told, " and leads"))
		return
	}
	r.role = candidate
	m.requestVote(s, id, (majority & tiebreakers).first(), told)
}

func (m *model) becomeLeader(s *state, id replicaID) {
	r := s.replica(id)
	r.role = leader
	m.appendEntry(s, id, r.last.voters, r.last.records)
}

func (m *model) stepDown(s *state, id replicaID, term uint8) {
	r := s.replica(id)
	*r = replica{last: r.last, committed: r.committed, term: term}
	m.disconnect(s, id)
}

func (m *model) appendEntry(s *state, id replicaID, all voters, next records) {
	r := s.replica(id)
	r.last = m.entries.intern(entry{previous: r.last, index: r.last.index + 1, term: r.term, voters: all, records: next})
	m.informProxy(s, id, 0)
}

func (m *model) write(s *state, id replicaID) {
	next := *s
	if last := s.replica(id).last; spend(&next.left.writes) {
		m.appendEntry(&next, id, last.voters, last.records)
		m.emit(next, m.tell("", "%v appends a write", id))
	}
}

// replicate gives a follower the leader's log and commit index. The acknowledgement is part of [model.commit].
func (m *model) replicate(s *state, from, to replicaID) {
	source, target := s.replica(from), s.replica(to)
	// In the ledger, a follower's commit index matters only to the virtual IP.
	learnsCommit := source.committed.index > target.committed.index && (from.log == etcd || m.hasVIP)
	isCurrent := target.term == source.term && target.last == source.last && !learnsCommit
	if isCurrent || target.term > source.term || s.hungDisks.has(to.machine) {
		return
	}
	next := *s
	m.stepDown(&next, to, source.term)
	next.replica(to).last = source.last
	if learnsCommit {
		next.replica(to).committed = source.committed
	}
	m.emit(next, m.tell("", "%v replicates its log and commit index to %v", from, to.machine))
}

// commit acknowledges each entry of the leader's term that a majority has.
func (m *model) commit(s *state, id replicaID) {
	r, all := s.replica(id), s.configuration(id)
	for e := r.last; e.index > r.committed.index && e.term == r.term; e = e.previous {
		var acks voters
		for _, machine := range allMachines {
			if s.replicas[machine][id.log].last.contains(e) {
				acks |= setOf(machine)
			}
		}
		if r.tiebreakerAck >= e.index {
			acks |= setOf(r.proxy.tiebreaker)
		}
		if !acks.isMajority(all) {
			continue
		}
		next := *s
		next.replica(id).committed = e
		next.acknowledge(id.log, e)
		m.createVoteState(&next)
		m.informProxy(&next, id, all) // etcd sends the commit index before it applies a new configuration
		if !next.configuration(id).has(id.machine) {
			m.stepDown(&next, id, r.term)
		}
		m.emit(next, m.tell("", "%v commits with %v, and has %d uncommitted entries left", id, acks&all, r.last.index-e.index))
	}
}

func (m *model) machineFaults(s *state, id voterID) {
	isLeading := s.replicas[id][ledger].role == leader || s.replicas[id][etcd].role == leader
	if next := *s; isLeading && spend(&next.left.restarts) {
		for _, log := range m.logs() {
			m.stepDown(&next, replicaID{id, log}, s.replicas[id][log].term)
		}
		next.leases[id] = 0
		m.emit(next, m.tell("", "%v restarts", id))
	}
	if next := *s; isLeading && spend(&next.left.hungDisks) {
		next.hungDisks |= setOf(id)
		m.emit(next, m.tell("", "the disk of %v hangs", id))
	}
}
