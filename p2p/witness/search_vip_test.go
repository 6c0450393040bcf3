package witness_test

import "github.com/muster-edge/muster/roles/vip"

// knownRecords returns the ledger's state as far as a machine knows that it is committed.
func (s *state) knownRecords(id voterID) records { return s.replicas[id][ledger].committed.records }

func (r records) isVIPQuorum(set voters) bool {
	return set.isMajority(r.vipVoters) && (r.vipNext == 0 || set.isMajority(r.vipNext))
}

func (r records) isSmallestVIPQuorum(set voters) bool {
	for id := range set.members() {
		if r.isVIPQuorum(set &^ setOf(id)) {
			return false
		}
	}
	return r.isVIPQuorum(set)
}

// addressSteps lets a machine lose the virtual IP, or acquire it. A renewal is one after the other.
func (m *model) addressSteps(s *state, id voterID) {
	known := s.knownRecords(id)
	if s.leases[id] != 0 {
		next := *s
		next.leases[id] = 0
		m.emit(next, m.tell("", "the lease of %v on the virtual IP ends", id))
		return
	}
	if !m.hasVIP || !known.masters.has(id) {
		return
	}
	for grantors := range (known.vipVoters | known.vipNext).subsets() {
		if known.isSmallestVIPQuorum(grantors) {
			m.acquireAddress(*s, id, grantors)
		}
	}
}

func (m *model) acquireAddress(s state, id voterID, grantors voters) {
	known := s.knownRecords(id)
	request := vip.Message{Kind: vip.Request, Version: uint64(known.vipVersion), Claim: uint64(id) + 1}
	var informed voters
	for grantor := range grantors.members() {
		reply := m.askForAddress(&s, id, grantor, request)
		if !reply.Granted {
			return
		}
		if reply.Version == request.Version {
			informed |= setOf(grantor)
		}
	}
	s.leases[id] = grantors
	if known.vipNext != 0 && informed.isMajority(known.vipVoters) {
		s.settled = max(s.settled, known.vipVersion)
	}
	m.emit(s, m.tell("", "%v gets the virtual IP from %v, under version %d of the voters", id, grantors, known.vipVersion))
}

// askForAddress returns the reply of the product's voter, with the promise that it has made, if any.
func (m *model) askForAddress(s *state, from, grantor voterID, request vip.Message) vip.Message {
	var voter vip.Voter
	for _, holder := range allMachines {
		if s.leases[holder].has(grantor) {
			voter.Handle(now, 0, vip.Message{Kind: vip.Request, Claim: uint64(holder) + 1})
		}
	}
	if machines.has(grantor) {
		return voter.Handle(now, uint64(s.knownRecords(grantor).vipVersion), request)
	}
	// This follows VoteStore.LeaseVIP, which needs a disk.
	stored := *s.voteStates[grantor-w1]
	if request.Version > stored.VIPVersion {
		stored.VIPVersion = request.Version
		s.voteStates[grantor-w1] = m.voteStates.intern(stored)
	}
	if !stored.IsInSync(from.String()) && m.broken != ruleVIPForInSyncOnly {
		return vip.Message{}
	}
	return voter.Handle(now, stored.VIPVersion, request)
}

// changeVIPVoters is the coordinator's part of package node/controller/vip.
func (m *model) changeVIPVoters(s *state, id voterID) {
	known := s.knownRecords(id)
	if known.vipNext != 0 && s.settled == known.vipVersion {
		m.setVIPVoters(*s, id, known.vipNext, 0, "settled")
	}
	// The ledger's voters are wanted, with the tiebreaker only beside two masters.
	all := s.configuration(replicaID{id, ledger})
	masters := all & machines
	switch {
	case masters.size() != 2:
		m.approachVIPVoters(*s, id, masters)
	case known.hasLeftEtcd():
		m.approachVIPVoters(*s, id, masters)
		if next := *s; spend(&next.left.flaps) {
			m.approachVIPVoters(next, id, all)
		}
	default:
		m.approachVIPVoters(*s, id, all)
	}
}

func (m *model) approachVIPVoters(s state, id voterID, wanted voters) {
	switch known := s.knownRecords(id); {
	case wanted == known.vipVoters && known.vipNext == 0:
	case wanted == known.vipVoters:
		m.setVIPVoters(s, id, wanted, 0, "cancelled")
	case wanted != known.vipNext:
		m.setVIPVoters(s, id, known.vipVoters, wanted, "begun")
	case m.mayForce(&s, id):
		s.leases = [len(allMachines)]voters{} // the timeout outlasts any lease that is not renewed
		m.setVIPVoters(s, id, wanted, 0, "forced after the timeout")
	}
}

func (m *model) setVIPVoters(s state, id voterID, current, next voters, how string) {
	changed := s.knownRecords(id)
	changed.vipVoters, changed.vipNext = current, next
	changed.vipVersion++
	m.propose(s, id, changed, m.tell("", "the virtual IP's voters are %v, next %v (%s)", current, next, how))
}

// mayForce reports whether the timeout of a change can have passed. The coordinator has then had quorum throughout, so
// the masters in that quorum know of the change, and the tiebreaker is in it only if the coordinator is in solo mode.
// The timeout does not run while the other machines are a majority of the old voters.
func (m *model) mayForce(s *state, id voterID) bool {
	known := s.knownRecords(id)
	var informed voters
	for _, machine := range allMachines {
		if s.knownRecords(machine).vipVersion == known.vipVersion {
			informed |= setOf(machine)
		}
	}
	mayStillGrant := (machines &^ informed).isMajority(known.vipVoters) && m.broken != ruleWaitForOldVoters
	return s.canCommit(replicaID{id, ledger}, informed) && !mayStillGrant
}

func (r records) vipCounts(set voters) bool { return (r.vipVoters|r.vipNext)&set != 0 }
