package witness_test

import (
	"fmt"
	"strings"
)

// scenario is a site, the changes that it goes through, and the faults that may occur meanwhile.
type scenario struct {
	name string
	// from are the voters at first, and to those after all changes. A leads at first, and all voters have all entries.
	from, to voters
	// Every site has a ledger.
	hasEtcd, hasVIP bool
	changes         []change
	budget          budget
}

var bothLogs = []logID{ledger, etcd}

func (sc *scenario) logs() []logID {
	if sc.hasEtcd {
		return bothLogs
	}
	return bothLogs[:1]
}

func (m *model) initialState() *state {
	s := &state{left: m.budget}
	first := records{masters: m.from & machines, cleared: m.from & machines}
	if tiebreaker := m.from & tiebreakers; tiebreaker != 0 {
		first.wantsTwo = true
		first.tiebreaker, first.used, first.pair = tiebreaker, tiebreaker, first.masters
		first.hasEtcdMember = m.hasEtcd
	}
	if m.hasVIP {
		first.vipVoters = m.from
	}
	s.acknowledged[ledger] = m.entries.intern(entry{index: 1, term: 1, voters: m.from, records: first})
	s.acknowledged[etcd] = m.entries.intern(entry{})
	if m.hasEtcd {
		s.acknowledged[etcd] = m.entries.intern(entry{index: 1, term: 1, voters: m.from})
	}
	for _, id := range allMachines {
		for log, e := range s.acknowledged {
			s.replicas[id][log] = replica{last: e, committed: e, term: 1}
		}
	}
	m.createVoteState(s)
	for _, log := range m.logs() {
		s.replicas[a][log].role = leader
		m.informProxy(s, replicaID{a, log}, 0)
	}
	return s
}

// isGoal reports whether all changes are complete. A search that never gets there would prove little.
func (m *model) isGoal(s *state) bool {
	done := s.acknowledged[ledger].records
	switch {
	case int(done.changesDone) < len(m.changes), s.acknowledged[ledger].voters != m.to, done.tiebreaker != m.to&tiebreakers:
		return false
	case m.hasEtcd && s.acknowledged[etcd].voters != m.to:
		return false
	}
	return !m.hasVIP || done.vipVoters == m.to
}

var (
	fixedPair = scenario{name: "fixed pair", from: setOf(a, b, w1), to: setOf(a, b, w1)}

	replacement = scenario{
		name: "replacement", from: setOf(a, b, w1), to: setOf(a, c, w2),
		changes: []change{{demote: setOf(b), promote: setOf(c)}},
	}
	loneSurvivor = scenario{
		name: "lone survivor", from: setOf(a, b, w1), to: setOf(a),
		changes: []change{{demote: setOf(b)}},
	}
	lostMasterReturns = scenario{
		name: "lost master returns", from: setOf(a, b, w1), to: setOf(a, b, w2),
		changes: []change{{demote: setOf(b)}, {promote: setOf(b)}},
	}
	newWitness = scenario{
		name: "new witness", from: setOf(a, b, w1), to: setOf(a, b, w2),
		changes: []change{{movesWitness: true}},
	}
	lossWhileRetiring = scenario{
		name: "loss while retiring", from: setOf(a, b, w1), to: setOf(a),
		changes: []change{{movesWitness: true}, {demote: setOf(b)}},
	}
	oneToTwo = scenario{
		name: "one to two", from: setOf(a), to: setOf(a, b, w1),
		changes: []change{{masters: 2, promote: setOf(b)}},
	}
	oneToThree = scenario{
		name: "one to three", from: setOf(a), to: setOf(a, b, c),
		changes: []change{{masters: 3, promote: setOf(b, c)}},
	}
	twoToThree = scenario{
		name: "two to three", from: setOf(a, b, w1), to: setOf(a, b, c),
		changes: []change{{masters: 3, promote: setOf(c)}},
	}
	lossWhileGrowing = scenario{
		name: "loss while growing", from: setOf(a, b, w1), to: setOf(a, c),
		changes: []change{{masters: 3, promote: setOf(c)}, {demote: setOf(b)}},
	}
	strandedThird = scenario{
		name: "stranded third", from: setOf(a, b, w1), to: setOf(a),
		changes: []change{{masters: 3, promote: setOf(c)}, {demote: setOf(c)}, {demote: setOf(b)}},
	}
	threeToTwo = scenario{
		name: "three to two", from: setOf(a, b, c), to: setOf(a, b, w1),
		changes: []change{{masters: 2, demote: setOf(c)}},
	}
	threeToOne = scenario{
		name: "three to one", from: setOf(a, b, c), to: setOf(a),
		changes: []change{{masters: 1, demote: setOf(c)}, {demote: setOf(b)}},
	}
	twoToThreeAndBack = scenario{
		name: "two to three and back", from: setOf(a, b, w1), to: setOf(a, b, w2),
		changes: []change{{masters: 3, promote: setOf(c)}, {masters: 2, demote: setOf(c)}},
	}
	threeToTwoAndBack = scenario{
		name: "three to two and back", from: setOf(a, b, c), to: setOf(a, b, c),
		changes: []change{{masters: 2, demote: setOf(c)}, {masters: 3, promote: setOf(c)}},
	}
	twoToOneAndBack = scenario{
		name: "two to one and back", from: setOf(a, b, w1), to: setOf(a, c, w2),
		changes: []change{{masters: 1, demote: setOf(b)}, {masters: 2, promote: setOf(c)}},
	}
)

func (sc scenario) ledgerOnly(faults budget) scenario {
	sc.budget = faults
	return sc
}

func (sc scenario) withEtcd(faults budget) scenario {
	sc.name += ", etcd"
	sc.hasEtcd = true
	sc.budget = faults
	return sc
}

func (sc scenario) withVIP(faults budget) scenario {
	sc.name += ", virtual IP"
	sc.hasVIP = true
	sc.budget = faults
	return sc
}

func (sc scenario) String() string {
	parts := []string{sc.name}
	for _, part := range strings.Fields(strings.Trim(fmt.Sprintf("%+v", sc.budget), "{}")) {
		if !strings.HasSuffix(part, ":0") {
			parts = append(parts, part)
		}
	}
	return strings.Join(parts, ", ")
}
