package roles

import (
	"errors"
	"fmt"
	"slices"
)

// KeyTiebreaker is the key of a two-master site's Tiebreaker.
const KeyTiebreaker = "tiebreaker"

// Tiebreaker is the third voter of one pair of masters. It votes in the ledger, in etcd and for the virtual IP. It has
// no data, and a witness stores its state (package p2p/witness). Another pair or another witness needs another
// tiebreaker, which is recorded only when nothing counts this one any more.
type Tiebreaker struct {
	// N numbers the site's tiebreakers, starting at 1. If all other fields are empty, there is no tiebreaker and N is the
	// last number used.
	N int `json:"n"`
	// Masters are the only nodes that can get its vote.
	Masters [2]NodeID `json:"masters,omitzero"`
	// Witness is the witness's connection string.
	Witness string `json:"witness,omitempty"`
	// Incarnation is the installation of the witness that has the state. An earlier one may still be running.
	Incarnation string `json:"incarnation,omitempty"`
	// Nonce names the state on the witness. It is random, so that a state that was lost is never created again.
	Nonce string `json:"nonce,omitempty"`
	// EtcdMember is the voter's ID in etcd, in hexadecimal; "" while it is not a member.
	EtcdMember string `json:"etcd_member,omitempty"`
	// Joined is set once that member is a voter. It begins as a learner beside a sole master.
	Joined bool `json:"joined,omitempty"`
	// Retiring means that it is removed wherever the other voters have quorum without it. Until then it still votes.
	Retiring bool `json:"retiring,omitempty"`
}

// checkTiebreaker allows only valid tiebreaker transitions.
func checkTiebreaker(c change[Tiebreaker]) error {
	next, old := c.new, c.old
	advanced := old
	advanced.EtcdMember = next.EtcdMember
	advanced.Joined = old.Joined || next.Joined
	advanced.Retiring = old.Retiring || next.Retiring
	switch {
	case next.EtcdMember != "" && !etcdMemberIDPattern.MatchString(next.EtcdMember):
		return fmt.Errorf("%q is not an etcd member ID: want at most 16 hexadecimal digits", next.EtcdMember)
	case old.Retiring && next == Tiebreaker{N: old.N}, old.IsAssigned() && next == advanced:
		return nil
	case old.IsAssigned() || next.N != old.N+1:
		return fmt.Errorf("tiebreaker %d must retire before tiebreaker %d is recorded", old.N, old.N+1)
	case witnessAddress(next.Witness) == "" || len(next.Witness) > maxWitnessSpecSize:
		return errors.New("the tiebreaker has no witness")
	case !slices.Equal(slices.Sorted(slices.Values(Masters(c.After))), slices.Sorted(slices.Values(next.Masters[:]))):
		return errors.New("a new tiebreaker must name the site's two masters")
	}
	return nil
}

func loadTiebreaker(s *State, _ Entry, r *Tiebreaker) { s.Tiebreaker = r }

// IsAssigned reports whether there is a tiebreaker. t may be nil.
func (t *Tiebreaker) IsAssigned() bool { return t != nil && t.Witness != "" }

// Serves reports whether there is a tiebreaker, and a node is one of its two masters. t may be nil.
func (t *Tiebreaker) Serves(id NodeID) bool {
	return t.IsAssigned() && slices.Contains(t.Masters[:], id)
}

// IsStoredOn reports whether there is a tiebreaker on the witness with the key in spec, at any address. t may be nil.
func (t *Tiebreaker) IsStoredOn(spec string) bool {
	return t.IsAssigned() && SameWitness(t.Witness, spec)
}

// HasLeftEtcd reports whether a retiring tiebreaker may now leave the virtual IP's voters, and then the ledger's. The
// ledger comes last, because its quorum is what allows the other changes, or a replacement if a master fails meanwhile.
func (t Tiebreaker) HasLeftEtcd() bool { return t.Retiring && t.EtcdMember == "" }

// WitnessAddress returns the witness's HOST:PORT.
func (t Tiebreaker) WitnessAddress() string { return witnessAddress(t.Witness) }

// HasFormerTiebreaker reports whether there is a tiebreaker that is retiring, or must retire because one of its masters
// is no longer a master. No other node may then join the ledger's voters or etcd. The witness would take that node's
// acknowledgements as proof that the former master is in sync, and would let that one lead.
func (s State) HasFormerTiebreaker() bool {
	t := s.Tiebreaker
	isFormerMaster := func(id NodeID) bool { return !slices.Contains(s.Voters(), id) }
	return t.IsAssigned() && (t.Retiring || slices.ContainsFunc(t.Masters[:], isFormerMaster))
}

// IsAwaitingTiebreaker reports whether a new master must wait before it joins the ledger's voters or etcd. That is so
// until a former tiebreaker is gone, and until a site that is configured for two masters has a tiebreaker in both logs.
// Without one, the loss of either master would block all writes.
func (s State) IsAwaitingTiebreaker() bool {
	t := s.Tiebreaker
	isComplete := t.IsAssigned() && (t.Joined || !s.HasEtcd())
	return s.HasFormerTiebreaker() || (s.NeedsTiebreaker() && !isComplete)
}

// NeedsTiebreaker reports whether the site is configured for two masters, and has two. Any other site uses a plain
// majority.
func (s State) NeedsTiebreaker() bool { return s.Policy.MasterCount() == 2 && len(s.Masters()) == 2 }

// TiebreakerVotes returns 1 if there is a tiebreaker, and otherwise 0.
func (s State) TiebreakerVotes() int {
	if s.Tiebreaker.IsAssigned() {
		return 1
	}
	return 0
}
