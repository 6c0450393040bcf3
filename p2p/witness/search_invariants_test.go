package witness_test

// invariant is a property of every state.
type invariant string

const (
	oneWriter          invariant = "no two masters can each keep acknowledging writes without the other"
	noLostWrite        invariant = "no acknowledged write is lost"
	oneHolder          invariant = "at most one machine has the virtual IP"
	tiebreakerRecorded invariant = "a tiebreaker that counts is recorded, so that a master finds it after a restart"
	hungDiskYields     invariant = "a master whose disk hangs does not exclude the other"
)

// check returns the first invariant that s violates, or "".
func (s *state) check() invariant {
	switch {
	case s.hasLostWrite:
		return noLostWrite
	case s.hasTwoWriters():
		return oneWriter
	case s.holders().size() > 1:
		return oneHolder
	case s.countsUnrecordedTiebreaker():
		return tiebreakerRecorded
	case s.hasShrunkWhileHung:
		return hungDiskYields
	}
	return ""
}

// acknowledge records that a leader has committed e. All committed entries must belong to one log.
func (s *state) acknowledge(log logID, e *entry) {
	switch before := s.acknowledged[log]; {
	case e.contains(before):
		s.acknowledged[log] = e
	case !before.contains(e):
		s.hasLostWrite = true
	}
}

// hasTwoWriters reports whether some partition would leave a leader that can commit on each side, in the same log or
// not, even if neither side reached a witness again.
func (s *state) hasTwoWriters() bool {
	for _, id := range allMachines { // with three machines, one side is a single one
		if s.canWrite(setOf(id)) && s.canWrite(machines&^setOf(id)) {
			return true
		}
	}
	return false
}

func (s *state) canWrite(side voters) bool {
	for id := range side.members() {
		if s.canCommit(replicaID{id, ledger}, side) || s.canCommit(replicaID{id, etcd}, side) {
			return true
		}
	}
	return false
}

// canCommit reports whether a node could keep committing new entries with the help of the machines in side.
func (s *state) canCommit(id replicaID, side voters) bool {
	r := s.replica(id)
	if r.role != leader {
		return false
	}
	var acks voters
	for machine := range side.members() {
		if s.replicas[machine][id.log].term <= r.term {
			acks |= setOf(machine)
		}
	}
	if r.proxy != nil && r.proxy.IsSolo {
		acks |= setOf(r.proxy.tiebreaker)
	}
	// etcd's first commit applies the configuration that is still pending.
	return acks.isMajority(s.configuration(id)) && acks.isMajority(r.last.voters)
}

func (s *state) holders() (set voters) {
	for _, id := range allMachines {
		if s.leases[id] != 0 {
			set |= setOf(id)
		}
	}
	return set
}

func (s *state) countsUnrecordedTiebreaker() bool {
	now := s.acknowledged[ledger].records
	counted := s.acknowledged[ledger].voters | s.acknowledged[etcd].voters | now.vipVoters | now.vipNext
	return !now.tiebreaker.hasAll(counted & tiebreakers)
}
