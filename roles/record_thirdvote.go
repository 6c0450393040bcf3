package roles

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
)

// KeyThirdVote is where the vote of two masters lies that none of them has.
const KeyThirdVote = "third_vote"

// ThirdVote is a voter without data, beside two masters. It votes on the site's decisions and in the masters' etcd. What it
// promised are some numbers (package p2p/witness), which a witness keeps, or one of the two masters.
type ThirdVote struct {
	// N counts from 1. In another place it is another voter: what the last one promised binds nobody any more. Without a
	// keeper and a witness there is no third vote, and N was the last one's.
	N int `json:"n"`
	// Witness is the line, without its pass, of the machine that keeps the promises; "" where Keeper does, a master.
	Witness string `json:"witness,omitempty"`
	Keeper  NodeID `json:"keeper,omitempty"`
	// Kept says that the ballots are there. Until then nobody counts with the vote.
	Kept bool `json:"kept,omitempty"`
	// Member is the voter's ID in etcd, in hexadecimal; "" until it is a member.
	Member string `json:"member,omitempty"`
	// Former is the member of etcd that the vote before this one was; "" once it is removed.
	Former string `json:"former,omitempty"`
	// Exposed is set when a former master knows the key of this vote's ballots. The next vote has a new key.
	Exposed bool `json:"exposed,omitempty"`
}

// checkThirdVote allows the steps in the life of a third vote.
func checkThirdVote(c change[ThirdVote]) error {
	next, old := c.new, c.old
	switch {
	case !c.first && next == ThirdVote{N: old.N}: // there are more masters than two, or fewer
		return nil
	case next.Keeper == "" && (witnessAt(next.Witness) == "" || len(next.Witness) > maxWitness):
		return errors.New("nobody keeps the third vote")
	case next.Keeper != "" && (next.Witness != "" || !slices.Contains(Masters(c.After), next.Keeper)):
		return fmt.Errorf("%s cannot keep the third vote: a witness or a master does", next.Keeper)
	case next.Member != "" && !etcdMemberID.MatchString(next.Member):
		return fmt.Errorf("%q is not the ID of an etcd member: 16 hexadecimal digits at most", next.Member)
	case next.N == old.N+1 && !next.Kept && next.Member == "" && next.Former == old.last():
		return nil
	case c.first || next.N != old.N || next.Witness != old.Witness || next.Keeper != old.Keeper:
		return fmt.Errorf("the third vote %d does not follow %d", next.N, old.N)
	case next.Former != "" && next.Former != old.Former:
		return errors.New("only a new third vote has one before it")
	case old.Kept && !next.Kept || old.Member != "" && next.Member != old.Member ||
		next.Member != "" && (!next.Kept || next.Former != ""):
		return errors.New("a third vote is kept first, then the one before it leaves etcd, then it is a member there")
	}
	return nil
}

// last is the member of etcd that has to go before there is another third one.
func (t ThirdVote) last() string { return cmp.Or(t.Member, t.Former) }

func enterThirdVote(s *State, _ Entry, r *ThirdVote) { s.ThirdVote = r }

// PlaceThirdVote gives two masters a third vote, in the place of the one that they had. Either a witness keeps it, or a
// master. Requires: N follows it.
type PlaceThirdVote struct {
	N       int
	Witness string
	Keeper  NodeID
}

func (d PlaceThirdVote) About(s State) (NodeID, string) {
	if d.Keeper != "" {
		return "", "the third vote is kept by " + s.Shown(d.Keeper)
	}
	return "", "the third vote is kept by the witness at " + witnessAt(d.Witness)
}

func (d PlaceThirdVote) records(s State) []written {
	before := ThirdVote{}
	if s.ThirdVote != nil {
		before = *s.ThirdVote
	}
	if d.N != before.N+1 {
		return nil
	}
	return []written{{KeyThirdVote, &ThirdVote{N: d.N, Witness: d.Witness, Keeper: d.Keeper, Former: before.last()}}}
}

// Placed tells whether somebody keeps the vote, or is to keep it. Else there is none.
func (t *ThirdVote) Placed() bool { return t != nil && (t.Witness != "" || t.Keeper != "") }

// WantsThirdVote tells whether a vote beside the masters' helps them: there are two, or one of three is to go until there
// are two. A master that is left alone would only depend on who keeps the vote.
func (s State) WantsThirdVote() bool {
	masters := len(s.Holders())
	return masters == 2 || masters == 3 && s.Policy.Masters() < 3
}

// AwaitsThirdVote tells whether a master that begins anew may not join the etcd of the other one yet. Without a third
// vote the loss of either one would stop all writes.
func (s State) AwaitsThirdVote(id NodeID) bool {
	tenure := s.Tenures[id]
	return s.HasEtcd() && len(s.Holders()) == 2 && s.Roles[id].IsMaster() && tenure.Cleared < tenure.N &&
		s.ThirdVote.Placed() && s.ThirdVote.Member == ""
}

// ThirdVotes returns 1 where a third vote counts beside those of the masters, else 0.
func (s State) ThirdVotes() int {
	if s.ThirdVote != nil && s.ThirdVote.Kept {
		return 1
	}
	return 0
}

// WitnessAt returns where the witness of the third vote is, "" where a master keeps it.
func (t ThirdVote) WitnessAt() string { return witnessAt(t.Witness) }
