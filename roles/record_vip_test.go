package roles

import "testing"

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
