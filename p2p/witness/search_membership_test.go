package witness_test

// records is the part of the ledger's state (roles.State) that concerns the voters.
type records struct {
	// wantsTwo means that the site is configured for two masters.
	wantsTwo bool
	masters  voters
	// leaving is the master that is being removed from etcd, and cleared are those that may join it.
	leaving, cleared voters

	// tiebreaker is empty or one voter, which serves the masters in pair. used holds all that were ever recorded.
	tiebreaker, pair, used voters
	// hasEtcdMember stands for both EtcdMember and Joined.
	hasEtcdMember, isRetiring bool

	vipVoters, vipNext voters
	vipVersion         uint8

	// changesDone counts the scenario's changes.
	changesDone uint8
}

// These follow the methods of the same names in package roles.

func (r records) hasFormerTiebreaker() bool {
	return r.tiebreaker != 0 && (r.isRetiring || !r.masters.hasAll(r.pair))
}

func (r records) needsTiebreaker() bool { return r.wantsTwo && r.masters.size() == 2 }
func (r records) hasLeftEtcd() bool     { return r.isRetiring && !r.hasEtcdMember }

func (m *model) isAwaitingTiebreaker(r records) bool {
	if m.broken == ruleWaitForRetirement && r.hasFormerTiebreaker() {
		return false
	}
	isComplete := r.tiebreaker != 0 && (r.hasEtcdMember || !m.hasEtcd)
	return r.hasFormerTiebreaker() || (r.needsTiebreaker() && !isComplete)
}

// change is a decision of the planner or of the user. The coordinator may take it at any time, whether or not a master
// has really failed.
type change struct {
	// demote and promote are in one transaction, as in a replacement.
	demote, promote voters
	// masters is the new setting, or 0 to keep it.
	masters int
	// movesWitness replaces the tiebreaker, for another witness or because its state was lost.
	movesWitness bool
}

func (m *model) membershipSteps(s *state, id voterID) {
	if s.hungDisks.has(id) {
		return
	}
	if s.replicas[id][ledger].isIdleLeader() {
		m.makeChange(s, id)
		m.advanceTiebreaker(s, id)
		m.changeLedgerVoters(s, id)
		if m.hasVIP {
			m.changeVIPVoters(s, id)
		}
	}
	if s.replicas[id][etcd].isIdleLeader() {
		m.changeEtcdVoters(s, id)
	}
}

// propose appends a transaction to the coordinator's ledger.
func (m *model) propose(s state, id voterID, next records, what story) {
	if !m.isAwaitingTiebreaker(next) {
		next.cleared = next.masters // at the earliest moment; a master may take any time to join
	}
	next.cleared &= next.masters &^ next.leaving
	coordinator := replicaID{id, ledger}
	m.appendEntry(&s, coordinator, s.configuration(coordinator), next)
	m.emit(s, m.tell("", "%v appends: %s", coordinator, what))
}

func (m *model) reconfigure(s state, id replicaID, next voters) {
	m.appendEntry(&s, id, next, s.replica(id).last.records)
	m.emit(s, m.tell("", "%v appends: the voters are %v", id, next))
}

// makeChange takes the next step of the scenario's next change, as package roles/planner would.
func (m *model) makeChange(s *state, id voterID) {
	next := s.knownRecords(id)
	if int(next.changesDone) == len(m.changes) {
		return
	}
	ch := m.changes[next.changesDone]
	// A third master, or one that still votes, keeps both masters of the pair in place.
	others := (next.masters | s.configuration(replicaID{id, ledger})) & machines &^ next.pair
	isPairNeeded := ch.demote&next.pair != 0 && others != 0 && m.broken != ruleKeepPairBesideThird
	switch {
	case ch.movesWitness:
		m.moveWitness(s, id)
	case ch.demote.has(id), isPairNeeded:
	case m.hasEtcd && next.leaving != ch.demote:
		if s.acknowledged[etcd].voters&machines&^ch.demote != 0 {
			next.leaving = ch.demote
			m.propose(*s, id, next, m.tell("", "%v must leave etcd", ch.demote))
		}
	case !s.etcdMayCount(ch.demote):
		next.changesDone++
		next.leaving = 0
		next.masters = next.masters&^ch.demote | ch.promote
		if ch.masters != 0 {
			next.wantsTwo = ch.masters == 2
		}
		m.propose(*s, id, next, m.tell("", "the masters are %v", next.masters))
	}
}

// changeLedgerVoters follows desiredVoters and desiredTiebreaker in package node/controller/coordinator.
func (m *model) changeLedgerVoters(s *state, id voterID) {
	known, coordinator := s.knownRecords(id), replicaID{id, ledger}
	in := planInput{self: id, current: s.configuration(coordinator), masters: known.masters, tiebreaker: known.tiebreaker}
	if m.isAwaitingTiebreaker(known) {
		in.masters &= in.current
	}
	if known.hasLeftEtcd() && !known.vipCounts(known.tiebreaker) {
		in.tiebreaker = 0
	}
	for _, next := range m.plan(in) {
		m.reconfigure(*s, coordinator, next)
	}
}

// changeEtcdVoters makes any change that the coordinator or a joining K3s could have asked of etcd.
func (m *model) changeEtcdVoters(s *state, id voterID) {
	known, self := s.acknowledged[ledger].records, replicaID{id, etcd}
	current := s.configuration(self)
	if current&known.leaving != 0 {
		m.reconfigure(*s, self, current&^known.leaving)
	}
	for joining := range (known.cleared &^ current).members() {
		m.reconfigure(*s, self, current|setOf(joining))
	}
	isListed := current&known.tiebreaker != 0
	votesInLedger := m.broken == ruleLedgerJoinsFirst
	for _, coordinator := range allMachines {
		votesInLedger = votesInLedger || s.configuration(replicaID{coordinator, ledger}).hasAll(known.tiebreaker)
	}
	isPairStaying := !known.hasFormerTiebreaker() && known.leaving&known.pair == 0
	switch {
	case known.tiebreaker == 0:
	case isListed && known.isRetiring:
		m.reconfigure(*s, self, current&^known.tiebreaker)
	case !isListed && isPairStaying && votesInLedger:
		m.reconfigure(*s, self, current|known.tiebreaker)
	}
}

// etcdMayCount reports whether one of these voters is in etcd, or in a change that could still be committed. The model
// assumes that the coordinator learns the outcome of each change before it goes on.
func (s *state) etcdMayCount(set voters) bool {
	all := s.acknowledged[etcd].voters
	for _, id := range allMachines {
		if last := s.replicas[id][etcd].last; last.contains(s.acknowledged[etcd]) {
			all |= last.voters
		}
	}
	return all&set != 0
}
