package roles

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
)

// KeyTiebreaker is the key of a two-master site's Tiebreaker.
const KeyTiebreaker = "tiebreaker"

// Tiebreaker is the data-less third voter of a two-master site. It votes in the ledger and in etcd. Its vote state
// (package p2p/witness) is stored on a witness or on one of the masters.
type Tiebreaker struct {
	// N numbers the site's tiebreakers, starting at 1. Moving the vote state to another host creates a new voter, which
	// is not bound by the votes of the previous one. If Witness and StoreNode are both empty, there is no tiebreaker
	// and N is the last number used.
	N int `json:"n"`
	// Witness is the witness's connection string. It is empty if a master, StoreNode, stores the vote state.
	Witness   string `json:"witness,omitempty"`
	StoreNode NodeID `json:"store_node,omitempty"`
	// Incarnation is the installation of the witness with which all masters have enrolled. It is set before the vote state
	// is created, and never changes, because an earlier installation may still be running.
	Incarnation string `json:"incarnation,omitempty"`
	// Stored is set once the vote state has been created. Until then the tiebreaker is not counted towards quorum.
	Stored bool `json:"stored,omitempty"`
	// EtcdMember is the voter's ID in etcd, in hexadecimal; "" until it is a member.
	EtcdMember string `json:"etcd_member,omitempty"`
	// PreviousMember is the previous tiebreaker's etcd member ID, until that member is removed.
	PreviousMember string `json:"previous_member,omitempty"`
	// Exposed is set if a former master knows the key to the vote state. The next tiebreaker gets a new key.
	Exposed bool `json:"exposed,omitempty"`
}

// checkTiebreaker allows only valid tiebreaker transitions.
func checkTiebreaker(c change[Tiebreaker]) error {
	next, old := c.new, c.old
	unused := !next.Stored && next.EtcdMember == ""
	switch {
	case !c.created && next == Tiebreaker{N: old.N}: // the site no longer has two masters
		return nil
	case next.StoreNode == "" && (witnessAddress(next.Witness) == "" || len(next.Witness) > maxWitnessSpecSize):
		return errors.New("the tiebreaker has no host")
	case next.StoreNode != "" && (next.Witness != "" || !slices.Contains(Masters(c.After), next.StoreNode)):
		return fmt.Errorf("%s cannot host the tiebreaker; only a witness or a master can", next.StoreNode)
	case next.EtcdMember != "" && !etcdMemberIDPattern.MatchString(next.EtcdMember):
		return fmt.Errorf("%q is not an etcd member ID: want at most 16 hexadecimal digits", next.EtcdMember)
	case next.N == old.N+1 && unused && next.PreviousMember == old.lastEtcdMember():
		return nil
	case c.created, next.N != old.N, next.Witness != old.Witness, next.StoreNode != old.StoreNode:
		return fmt.Errorf("tiebreaker revision %d is out of sequence: the current revision is %d", next.N, old.N)
	case next.Incarnation != old.Incarnation && (old.Incarnation != "" || old.Stored):
		return errors.New("only a new tiebreaker may use another installation of the witness")
	case next.PreviousMember != "" && next.PreviousMember != old.PreviousMember:
		return errors.New("only a new tiebreaker may name a previous etcd member")
	case old.Stored && !next.Stored,
		old.EtcdMember != "" && next.EtcdMember != old.EtcdMember,
		next.EtcdMember != "" && (!next.Stored || next.PreviousMember != ""):
		return errors.New("tiebreaker steps are out of order: store its vote state, remove the previous member " +
			"from etcd, then add the new one")
	}
	return nil
}

// lastEtcdMember returns the etcd member that must be removed before a new tiebreaker joins.
func (t Tiebreaker) lastEtcdMember() string { return cmp.Or(t.EtcdMember, t.PreviousMember) }

func loadTiebreaker(s *State, _ Entry, r *Tiebreaker) { s.Tiebreaker = r }

// AssignTiebreaker creates or replaces the tiebreaker, stored on either a witness or a master. Requires: N follows the
// current number.
type AssignTiebreaker struct {
	N         int
	Witness   string
	StoreNode NodeID
}

func (d AssignTiebreaker) Describe(s State) (NodeID, string) {
	if d.StoreNode != "" {
		return "", "the tiebreaker is hosted by " + s.DisplayName(d.StoreNode)
	}
	return "", "the tiebreaker is hosted by the witness at " + witnessAddress(d.Witness)
}

func (d AssignTiebreaker) writes(s State) []recordWrite {
	before := Tiebreaker{}
	if s.Tiebreaker != nil {
		before = *s.Tiebreaker
	}
	if d.N != before.N+1 {
		return nil
	}
	return []recordWrite{{KeyTiebreaker, &Tiebreaker{
		N: d.N, Witness: d.Witness, StoreNode: d.StoreNode, PreviousMember: before.lastEtcdMember(),
	}}}
}

// IsAssigned reports whether there is a tiebreaker with a designated store. t may be nil.
func (t *Tiebreaker) IsAssigned() bool { return t != nil && (t.Witness != "" || t.StoreNode != "") }

// IsStoredOn reports whether the vote state exists on the witness with the key in spec, at any address. t may be nil.
func (t *Tiebreaker) IsStoredOn(spec string) bool {
	if t == nil || t.Witness == "" {
		return false
	}
	return t.Stored && SameWitness(t.Witness, spec)
}

// NeedsTiebreaker reports whether the site has two masters, or is scaling down from three. For a single master, a
// tiebreaker would only add a dependency.
func (s State) NeedsTiebreaker() bool {
	masters := len(s.Masters())
	return masters == 2 || (masters == 3 && s.Policy.MasterCount() < 3)
}

// IsWaitingForTiebreaker reports whether a joining master must wait until the tiebreaker is an etcd member. Without it,
// the loss of either master would block all writes.
func (s State) IsWaitingForTiebreaker(id NodeID) bool {
	joining := s.Roles[id].IsMaster() && s.RoleGenerations[id].IsPending()
	pending := s.HasEtcd() && s.Tiebreaker.IsAssigned() && s.Tiebreaker.EtcdMember == ""
	return joining && pending && len(s.Masters()) == 2
}

// TiebreakerVotes returns 1 if a tiebreaker votes, and otherwise 0.
func (s State) TiebreakerVotes() int {
	if s.Tiebreaker != nil && s.Tiebreaker.Stored {
		return 1
	}
	return 0
}

// WitnessAddress returns the witness's address, or "" if a master stores the vote state.
func (t Tiebreaker) WitnessAddress() string { return witnessAddress(t.Witness) }
