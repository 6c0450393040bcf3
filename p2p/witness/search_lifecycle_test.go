package witness_test

// advanceTiebreaker follows Controller.advance in package node/controller/tiebreaker.
func (m *model) advanceTiebreaker(s *state, id voterID) {
	next, ledgerVoters := s.knownRecords(id), s.configuration(replicaID{id, ledger})
	switch {
	case next.tiebreaker == 0:
		if next.needsTiebreaker() && next.masters.hasAll(ledgerVoters&machines) {
			m.recordTiebreaker(s, id, next)
		}
	case next.isRetiring:
		m.retireTiebreaker(s, id)
	case next.hasFormerTiebreaker() || m.hasThirdVoter(s, id):
		next.isRetiring = true
		m.propose(*s, id, next, m.tell("", "%v retires", next.tiebreaker))
	case m.hasEtcd && !next.hasEtcdMember:
		// Beside a single voter, the tiebreaker is first a learner, which the model leaves out.
		etcdVoters := s.acknowledged[etcd].voters
		isLearner := etcdVoters.size() == 1 && m.broken == ruleWaitForEtcdVoter
		if isLearner || etcdVoters.hasAll(next.tiebreaker) {
			next.hasEtcdMember = true
			m.propose(*s, id, next, m.tell("", "%v is a member of etcd", next.tiebreaker))
		}
	}
}

func (m *model) recordTiebreaker(s *state, id voterID, next records) {
	unused := tiebreakers &^ next.used
	if unused == 0 {
		return
	}
	next.tiebreaker = setOf(unused.first())
	next.used |= next.tiebreaker
	next.pair = next.masters
	m.propose(*s, id, next, m.tell("", "%v is the tiebreaker of %v", next.tiebreaker, next.pair))
}

func (m *model) hasThirdVoter(s *state, id voterID) bool {
	known := s.knownRecords(id)
	third := known.masters &^ known.pair
	votesInEtcd := !m.hasEtcd || s.acknowledged[etcd].voters.hasAll(third)
	return third != 0 && votesInEtcd && s.configuration(replicaID{id, ledger}).hasAll(machines)
}

func (m *model) retireTiebreaker(s *state, id voterID) {
	next := s.knownRecords(id)
	retired := next.tiebreaker
	isUnused := !next.vipCounts(retired) && !s.configuration(replicaID{id, ledger}).hasAll(retired)
	switch {
	case s.etcdMayCount(retired):
	case isUnused:
		next.tiebreaker, next.pair = 0, 0
		next.hasEtcdMember, next.isRetiring = false, false
		m.propose(*s, id, next, m.tell("", "%v is gone", retired))
	case next.hasEtcdMember:
		next.hasEtcdMember = false
		m.propose(*s, id, next, m.tell("", "%v has left etcd", retired))
	}
}

// moveWitness begins the replacement of a tiebreaker whose pair stays the same.
func (m *model) moveWitness(s *state, id voterID) {
	next := s.knownRecords(id)
	if next.tiebreaker == 0 || next.hasFormerTiebreaker() || !next.needsTiebreaker() {
		return
	}
	next.changesDone++
	if m.broken == ruleRetireBeforeNext {
		m.recordTiebreaker(s, id, next)
		return
	}
	next.isRetiring = true
	m.propose(*s, id, next, m.tell("", "%v retires, for another witness", next.tiebreaker))
}
