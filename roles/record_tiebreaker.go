package roles

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
)

// KeyTiebreaker is where the vote of two masters lies that none of them has.
const KeyTiebreaker = "tiebreaker"

// Tiebreaker is a voter without data, beside two masters. It votes on the site's decisions and in the masters' etcd. What it
// promised are some numbers (package p2p/witness), which a witness keeps, or one of the two masters.
type Tiebreaker struct {
	// N counts from 1. In another place it is another voter: what the last one promised binds nobody any more. Without a
	// keeper and a witness there is no third vote, and N was the last one's.
	N int `json:"n"`
	// Witness is the line, without its pass, of the machine that keeps the promises; "" where StoreNode does, a master.
	Witness   string `json:"witness,omitempty"`
	StoreNode NodeID `json:"store_node,omitempty"`
	// Stored says that the ballots are there. Until then nobody counts with the vote.
	Stored bool `json:"stored,omitempty"`
	// EtcdMember is the voter's ID in etcd, in hexadecimal; "" until it is a member.
	EtcdMember string `json:"etcd_member,omitempty"`
	// PreviousMember is the member of etcd that the vote before this one was; "" once it is removed.
	PreviousMember string `json:"previous_member,omitempty"`
	// Exposed is set when a former master knows the key of this vote's ballots. The next vote has a new key.
	Exposed bool `json:"exposed,omitempty"`
}

// checkTiebreaker allows the steps in the life of a third vote.
func checkTiebreaker(c change[Tiebreaker]) error {
	next, old := c.new, c.old
	unused := !next.Stored && next.EtcdMember == ""
	switch {
	case !c.created && next == Tiebreaker{N: old.N}: // there are more masters than two, or fewer
		return nil
	case next.StoreNode == "" && (witnessAddress(next.Witness) == "" || len(next.Witness) > maxWitnessSpecSize):
		return errors.New("nobody keeps the third vote")
	case next.StoreNode != "" && (next.Witness != "" || !slices.Contains(Masters(c.After), next.StoreNode)):
		return fmt.Errorf("%s cannot keep the third vote: a witness or a master does", next.StoreNode)
	case next.EtcdMember != "" && !etcdMemberIDPattern.MatchString(next.EtcdMember):
		return fmt.Errorf("%q is not the ID of an etcd member: 16 hexadecimal digits at most", next.EtcdMember)
	case next.N == old.N+1 && unused && next.PreviousMember == old.lastEtcdMember():
		return nil
	case c.created, next.N != old.N, next.Witness != old.Witness, next.StoreNode != old.StoreNode:
		return fmt.Errorf("the third vote %d does not follow %d", next.N, old.N)
	case next.PreviousMember != "" && next.PreviousMember != old.PreviousMember:
		return errors.New("only a new third vote has one before it")
	case old.Stored && !next.Stored,
		old.EtcdMember != "" && next.EtcdMember != old.EtcdMember,
		next.EtcdMember != "" && (!next.Stored || next.PreviousMember != ""):
		return errors.New("a third vote is kept first, then the one before it leaves etcd, then it is a member there")
	}
	return nil
}

// lastEtcdMember is the member of etcd that has to go before there is another third one.
func (t Tiebreaker) lastEtcdMember() string { return cmp.Or(t.EtcdMember, t.PreviousMember) }

func loadTiebreaker(s *State, _ Entry, r *Tiebreaker) { s.Tiebreaker = r }

// AssignTiebreaker gives two masters a third vote, in the place of the one that they had. Either a witness keeps it, or a
// master. Requires: N follows it.
type AssignTiebreaker struct {
	N         int
	Witness   string
	StoreNode NodeID
}

func (d AssignTiebreaker) Describe(s State) (NodeID, string) {
	if d.StoreNode != "" {
		return "", "the third vote is kept by " + s.DisplayName(d.StoreNode)
	}
	return "", "the third vote is kept by the witness at " + witnessAddress(d.Witness)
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

// IsAssigned tells whether somebody keeps the vote, or is to keep it. Else there is none.
func (t *Tiebreaker) IsAssigned() bool { return t != nil && (t.Witness != "" || t.StoreNode != "") }

// NeedsTiebreaker tells whether a vote beside the masters' helps them: there are two, or one of three is to go until there
// are two. A master that is left alone would only depend on who keeps the vote.
func (s State) NeedsTiebreaker() bool {
	masters := len(s.Masters())
	return masters == 2 || (masters == 3 && s.Policy.MasterCount() < 3)
}

// IsWaitingForTiebreaker tells whether a master that begins anew may not join the etcd of the other one yet. Without a third
// vote the loss of either one would stop all writes.
func (s State) IsWaitingForTiebreaker(id NodeID) bool {
	joining := s.Roles[id].IsMaster() && s.RoleGenerations[id].IsPending()
	pending := s.HasEtcd() && s.Tiebreaker.IsAssigned() && s.Tiebreaker.EtcdMember == ""
	return joining && pending && len(s.Masters()) == 2
}

// TiebreakerVotes returns 1 where a third vote counts beside those of the masters, else 0.
func (s State) TiebreakerVotes() int {
	if s.Tiebreaker != nil && s.Tiebreaker.Stored {
		return 1
	}
	return 0
}

// WitnessAddress returns where the witness of the third vote is, "" where a master keeps it.
func (t Tiebreaker) WitnessAddress() string { return witnessAddress(t.Witness) }
