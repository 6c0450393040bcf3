package witness_test

import (
	"iter"
	"math/bits"
	"strings"

	"github.com/muster-edge/muster/p2p/witness"
)

// voterID is one of three machines, or one of two successive tiebreakers.
type voterID uint8

const (
	a voterID = iota
	b
	c
	w1
	w2
)

var allMachines = [...]voterID{a, b, c}

func (id voterID) String() string { return [...]string{"A", "B", "C", "W1", "W2"}[id] }

// voters is a set of voters.
type voters uint8

const (
	machines    voters = 1<<a | 1<<b | 1<<c
	tiebreakers voters = 1<<w1 | 1<<w2
)

func setOf(ids ...voterID) (set voters) {
	for _, id := range ids {
		set |= 1 << id
	}
	return set
}

func (v voters) has(id voterID) bool        { return v&(1<<id) != 0 }
func (v voters) hasAll(other voters) bool   { return v&other == other }
func (v voters) size() int                  { return bits.OnesCount8(uint8(v)) }
func (v voters) first() voterID             { return voterID(bits.TrailingZeros8(uint8(v))) }
func (v voters) isMajority(all voters) bool { return (v & all).size() > all.size()/2 }

func (v voters) members() iter.Seq[voterID] {
	return func(yield func(voterID) bool) {
		for rest := v; rest != 0 && yield(rest.first()); {
			rest &= rest - 1
		}
	}
}

// subsets includes v and the empty set.
func (v voters) subsets() iter.Seq[voters] {
	return func(yield func(voters) bool) {
		for subset := v; yield(subset) && subset != 0; {
			subset = (subset - 1) & v
		}
	}
}

func (v voters) String() string {
	var names []string
	for id := range v.members() {
		names = append(names, id.String())
	}
	return "{" + strings.Join(names, ",") + "}"
}

// logID is the ledger or etcd.
type logID uint8

const (
	ledger = logID(witness.LogLedger)
	etcd   = logID(witness.LogEtcd)
)

func (l logID) String() string { return [...]string{"ledger", "etcd"}[l] }

// replicaID is one machine's Raft node for one log.
type replicaID struct {
	machine voterID
	log     logID
}

func (id replicaID) String() string { return id.machine.String() + "/" + id.log.String() }

// state is the state of the whole site. Its pointers come from a [pool], so it can be copied and compared.
type state struct {
	replicas [len(allMachines)][2]replica
	// voteStates are on the witnesses, for W1 and W2. They are nil before they are created, and are never deleted.
	voteStates [2]*witness.VoteState
	// delayed are the requests to a witness, and its responses, that are still in the network.
	delayed [maxDelayed]*message
	// acknowledged is the last entry of each log that any leader has committed. Only the invariants and etcd's
	// membership read it.
	acknowledged [2]*entry

	// leases holds the voters that have promised the virtual IP to each machine. It is empty unless that has the address.
	leases [len(allMachines)]voters
	// settled is the last version of the virtual IP's voters that a holder has reported as settled.
	settled uint8

	hungDisks voters
	left      budget
	// hasLostWrite and hasShrunkWhileHung record that a step has violated an invariant.
	hasLostWrite, hasShrunkWhileHung bool
}

func (s *state) replica(id replicaID) *replica { return &s.replicas[id.machine][id.log] }

// budget bounds how often each step occurs in one history. All other steps are unbounded.
type budget struct {
	// elections counts campaigns in both logs together, whether they follow a failure or a transfer of leadership.
	elections uint8
	// writes counts entries that change nothing that is modelled, in both logs together.
	writes uint8
	// delays counts messages to or from a witness that are delayed, lost or duplicated.
	delays uint8
	// restarts counts restarts of etcd's proxy, and of a machine that leads.
	restarts uint8
	// flaps counts the times that a master seems offline, so that a retiring tiebreaker votes for the virtual IP again.
	flaps uint8
	// hungDisks counts leaders whose disk hangs permanently, and lostVoteStates the states that a witness loses.
	hungDisks, lostVoteStates uint8
}

func (have budget) covers(need budget) bool {
	for i, n := range need.parts() {
		if have.parts()[i] < n {
			return false
		}
	}
	return true
}

func (have budget) parts() [7]uint8 {
	return [...]uint8{have.elections, have.writes, have.delays, have.restarts, have.flaps, have.hungDisks, have.lostVoteStates}
}

// spend takes one from a part of the budget, and reports whether there was one.
func spend(left *uint8) bool {
	if *left == 0 {
		return false
	}
	*left--
	return true
}
