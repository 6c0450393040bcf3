package roles

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestVIP_ChangesVotersOnlyJointly(t *testing.T) {
	f := newFixture(t)
	one, three := []NodeID{f.coordinator}, []NodeID{f.coordinator, f.master, WitnessVoter(2)}

	f.requireAllowed(f.coordinator, KeyVIP, VIP{Voters: one})
	f.requireRefused("only the coordinator", f.master, KeyVIP, VIP{Voters: one})
	f.requireRefused("needs 1 to", f.coordinator, KeyVIP, VIP{})
	f.requireRefused("neither a peer ID nor a witness", f.coordinator, KeyVIP, VIP{Voters: []NodeID{""}})

	f.put(KeyVIP, VIP{Voters: one})
	f.requireRefused("must first vote alongside", f.coordinator, KeyVIP, VIP{Voters: three})
	f.requireRefused("only the coordinator", f.master, KeyVIP, VIP{Voters: one, Next: three})
	f.requireAllowed(f.coordinator, KeyVIP, VIP{Voters: one, Next: three})

	f.put(KeyVIP, VIP{Voters: one, Next: three})
	f.requireRefused("not a master", f.w1, KeyVIP, VIP{Voters: three})
	f.requireAllowed(f.master, KeyVIP, VIP{Voters: three})
	f.requireAllowed(f.coordinator, KeyVIP, VIP{Voters: one})
}

func TestVIPVoters_FollowLedgerQuorum(t *testing.T) {
	type ids = []NodeID
	for name, c := range map[string]struct {
		tiebreaker   *Tiebreaker
		ledger, want ids
	}{
		"three masters":           {nil, ids{"c", "a", "b"}, ids{"a", "b", "c"}},
		"two with a witness":      {&Tiebreaker{N: 4, Witness: "w"}, ids{"b", "a"}, ids{"a", "b", "witness/4"}},
		"two without":             {&Tiebreaker{N: 4, StoreNode: "b"}, ids{"a", "b"}, ids{"b"}},
		"before the second votes": {&Tiebreaker{N: 1, Witness: "w"}, ids{"a"}, ids{"a"}},
		"scaling down from three": {&Tiebreaker{N: 1, StoreNode: "a"}, ids{"a", "b", "c"}, ids{"a", "b", "c"}},
	} {
		require.Equal(t, c.want, State{Tiebreaker: c.tiebreaker}.VIPVoters(c.ledger, nil), name)
	}
}

func TestVIPVoters_KeepSoleVoterUntilWitnessHasStoredVote(t *testing.T) {
	s := State{Tiebreaker: &Tiebreaker{N: 2, Witness: "w"}}
	masters := []NodeID{"a", "b"}
	withWitness := []NodeID{"a", "b", "witness/2"}
	require.Equal(t, []NodeID{"b"}, s.VIPVoters(masters, []NodeID{"b"}))
	require.Equal(t, withWitness, s.VIPVoters(masters, []NodeID{"removed"}))

	s.Tiebreaker.Stored = true
	require.Equal(t, withWitness, s.VIPVoters(masters, []NodeID{"b"}))
}
