package roles

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// proposeReplacement proposes r as the coordinator.
func (f *fixture) proposeReplacement(r Replacement) error {
	return f.propose(f.coordinator, txn{}.Set(KeyReplacement, f.json(r)))
}

func TestReplacement_AllowsOnlyValidTransitions(t *testing.T) {
	f := newFixture(t)
	old, successor, other := f.master, f.w1, f.w2
	r := Replacement{
		Old: old, EtcdMember: "8e9e05c52164694d", Successor: successor, Step: StepRemove, Reason: "unreachable for 15m",
	}

	bad := r
	bad.EtcdMember = "n2-b"
	require.ErrorContains(t, f.proposeReplacement(bad), "etcd member")
	bad = r
	bad.Old = "n2"
	require.ErrorContains(t, f.proposeReplacement(bad), "not a peer ID")
	bad = r
	bad.Successor = old
	require.ErrorContains(t, f.proposeReplacement(bad), "itself")
	bad = r
	bad.Step = "jump"
	require.ErrorContains(t, f.proposeReplacement(bad), "out of sequence")

	require.NoError(t, f.proposeReplacement(r))
	f.put(KeyReplacement, r)
	require.ErrorContains(t, f.proposeReplacement(r), "out of sequence", "never two at a time, and no step twice")
	someone := r
	someone.Old, someone.Step = other, StepRemoved
	require.ErrorContains(t, f.proposeReplacement(someone), "out of sequence", "another node's replacement is not moved on")
	another := r
	another.EtcdMember, another.Step = "1", StepRemoved
	require.ErrorContains(t, f.proposeReplacement(another), "out of sequence", "nor another member's")

	another.Step = StepRemove
	require.NoError(t, f.proposeReplacement(another), "it joined etcd after all")
	another.EtcdMember = ""
	require.ErrorContains(t, f.proposeReplacement(another), "out of sequence")

	r.Started = true
	require.NoError(t, f.proposeReplacement(r))
	f.put(KeyReplacement, r)
	require.ErrorContains(t, f.proposeReplacement(r), "out of sequence", "it begins once")
	back := r
	back.Started = false
	require.ErrorContains(t, f.proposeReplacement(back), "out of sequence", "and not back")

	r.Step = StepRemoved
	require.NoError(t, f.proposeReplacement(r))
	f.put(KeyReplacement, r)
	r.Step = StepJoin
	require.NoError(t, f.proposeReplacement(r))
	f.put(KeyReplacement, r)
	require.ErrorContains(t, f.proposeReplacement(Replacement{Old: other, Step: StepRemove}), "out of sequence")
	require.NoError(t, f.proposeReplacement(Replacement{Old: successor, Successor: other, Step: StepRemove}),
		"the successor is lost too")

	require.ErrorContains(t, f.propose(f.master, txn{}.Set(KeyReplacement, f.json(r))), "only the coordinator")
	require.ErrorContains(t, f.propose(f.w1, txn{}.Del(KeyReplacement)), "only the coordinator")
	require.NoError(t, f.propose(f.coordinator, txn{}.Del(KeyReplacement)))
}

func TestReplacement_RequiresValidSurvivor(t *testing.T) {
	f := newFixture(t)
	old, worker := f.master, f.w1
	r := Replacement{Old: old, EtcdMember: "8e", Survivor: f.coordinator, Step: StepRemove, Reason: "unreachable for 1m"}
	require.NoError(t, f.proposeReplacement(r))
	for _, survivor := range []NodeID{old, worker, f.nonMember} {
		bad := r
		bad.Survivor = survivor
		require.ErrorContains(t, f.proposeReplacement(bad), "cannot be the surviving etcd member")
	}
	bad := r
	bad.Survivor = "n1"
	require.ErrorContains(t, f.proposeReplacement(bad), "not a peer ID")
	bad = r
	bad.EtcdMember = ""
	require.ErrorContains(t, f.proposeReplacement(bad), "cannot be the surviving etcd member")
	f.put(KeyReplacement, r)
	r.Step, r.Survivor = StepRemoved, ""
	require.ErrorContains(t, f.proposeReplacement(r), "out of sequence")
}

// Refusing these steps would block every later decision of the coordinator.
func TestReplacement_ContinuesAfterSurvivorIsNoLongerMaster(t *testing.T) {
	f := newFixture(t)
	r := Replacement{Old: f.master, EtcdMember: "8e", Survivor: f.w1, Successor: f.w2, Step: StepRemove}
	f.put(KeyReplacement, r)
	for _, r.Step = range []ReplacementStep{StepRemoved, StepJoin} {
		require.NoError(t, f.proposeReplacement(r))
		f.put(KeyReplacement, r)
	}
	next := Replacement{Old: r.Successor, EtcdMember: "9f", Survivor: r.Survivor, Step: StepRemove}
	require.ErrorContains(t, f.proposeReplacement(next), "cannot be the surviving etcd member")
}

func TestRequest_AuthorizesOnlyMastersAndTheNodeItself(t *testing.T) {
	f := newFixture(t)
	of := func(do Request) []byte { return f.json(RequestRecord{Action: do}) }
	w1, w2 := RequestKey(f.w1), RequestKey(f.w2)
	require.NoError(t, f.propose(f.w1, txn{}.Set(w1, of(RequestLeave))))
	require.NoError(t, f.propose(f.master, txn{}.Set(w1, of(RequestRemove))))
	require.NoError(t, f.propose(f.master, txn{}.Set(RequestKey(f.master), of(RequestReplace))))
	require.ErrorContains(t, f.propose(f.w1, txn{}.Set(w2, of(RequestRemove))), "only a master")
	require.ErrorContains(t, f.propose(f.w1, txn{}.Set(w1, of(RequestRemove))), "only a master")
	require.ErrorContains(t, f.propose(f.master, txn{}.Set(w1, of(RequestLeave))), "itself")
	require.ErrorContains(t, f.propose(f.master, txn{}.Set(w1, of("praise"))), "invalid node request")
	require.ErrorContains(t, f.propose(f.master, txn{}.Set(RequestKey(f.nonMember), of(RequestRemove))), "not a member")
	require.ErrorContains(t, f.propose(f.nonMember, txn{}.Set(RequestKey(f.nonMember), of(RequestLeave))), "not a member")
}

func TestLostVolumes_AuthorizesOnlyMasters(t *testing.T) {
	f := newFixture(t)
	giveUp := txn{}.Set(VolumesKey(f.w1), f.json(LostVolumes{Claims: []Claim{{"shop", "db", "1"}}}))
	require.NoError(t, f.propose(f.master, giveUp))
	require.ErrorContains(t, f.propose(f.w1, giveUp), "only masters")
}

func TestRemoved_RevokesMembershipAndPermissions(t *testing.T) {
	f := newFixture(t)
	gone := txn{}.Set(RemovedKey(f.master), f.json(Removed{Reason: "remove requested"}))
	require.ErrorContains(t, f.propose(f.w1, gone), "only the coordinator")
	require.NoError(t, f.propose(f.coordinator, gone))
	f.put(RemovedKey(f.master), Removed{Reason: "remove requested"})

	require.False(t, IsMember(f.fakeView, f.master), "though it founded the site")
	require.NotContains(t, Masters(f.fakeView), f.master)
	require.ErrorContains(t, f.propose(f.master, txn{}.Set(DNSKey("a.example"), f.json(DNS{A: []string{"192.0.2.1"}}))),
		"not a member")
	require.ErrorContains(t, f.propose(f.coordinator, txn{}.Set(MemberKey(f.master), f.json(f.member(f.master, "host")))),
		"was removed")
	require.ErrorContains(t, f.propose(f.coordinator, txn{}.Del(RemovedKey(f.master))), "cannot be deleted")
}
