package roles

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
)

// testState has the masters a, b and c in epoch 1, and the worker w.
func testState() State {
	p := DefaultPolicy()
	p.HA, p.AdditionalMasters, p.Range = true, 2, netip.MustParsePrefix("10.1.0.0/16")
	s := State{Policy: p, FoundingMasters: []NodeID{"a", "b", "c"}}
	roles := []Role{MasterInit, MasterHA, MasterHA, Worker}
	for i, id := range []NodeID{"a", "b", "c", "w"} {
		s.Members = append(s.Members, Member{ID: id, Hostname: string(id), JoinIndex: 1})
		addr := netip.AddrFrom4([4]byte{10, 1, 0, byte(i + 1)})
		s = Apply(s, AssignAddress{ID: id, Addr: addr, Counter: uint64(i + 2)}, AssignName{ID: id, Name: string(id)})
		if i == 0 {
			s = Apply(s, StartEpoch{N: 1, Init: id})
		}
		s = Apply(s, AssignRole{ID: id, Role: roles[i]})
	}
	return s
}

func TestApply_IgnoresDecisionWithFailedPrecondition(t *testing.T) {
	withCA := func(s *State) { s.Epoch.CAHash = "c0ffee" }
	addJoiner := func(s *State) { s.Members = append(s.Members, Member{ID: "n", JoinIndex: 2}) }
	for name, test := range map[string]struct {
		prepare  func(*State)
		decision Decision
	}{
		"a second address": {
			nil, AssignAddress{ID: "a", Addr: netip.MustParseAddr("10.1.0.9"), Counter: 10},
		},
		"an address given meanwhile": {
			addJoiner, AssignAddress{ID: "n", Addr: netip.MustParseAddr("10.1.0.4"), Counter: 5},
		},
		"an address for a non-member": {
			nil, AssignAddress{ID: "n", Addr: netip.MustParseAddr("10.1.0.5"), Counter: 6},
		},
		"an address for a removed member": {
			func(s *State) { addJoiner(s); s.Members[4].Removed = true },
			AssignAddress{ID: "n", Addr: netip.MustParseAddr("10.1.0.5"), Counter: 6},
		},
		"a second name":                 {nil, AssignName{ID: "a", Name: "other"}},
		"a name given meanwhile":        {addJoiner, AssignName{ID: "n", Name: "a"}},
		"a role changed meanwhile":      {nil, AssignRole{ID: "w", From: None, Role: MasterHA}},
		"a worker made a master":        {nil, AssignRole{ID: "w", From: Worker, Role: MasterHA}},
		"a master made a worker":        {nil, AssignRole{ID: "b", From: MasterHA, Role: Worker}},
		"one master too many":           {addJoiner, AssignRole{ID: "n", Role: MasterHA}},
		"a second init master":          {nil, AssignRole{ID: "b", From: MasterHA, Role: MasterInit}},
		"the init master moved for fun": {nil, AssignRole{ID: "a", From: MasterInit, Role: MasterHA}},
		"the init role ahead of its time": {
			func(s *State) { s.Epoch.Init = "b" }, AssignRole{ID: "b", From: MasterHA, Role: MasterInit},
		},
		"the same epoch twice":          {nil, StartEpoch{N: 1, Init: "b"}},
		"an epoch that is not the next": {nil, StartEpoch{N: 3, Init: "b", Supersedes: 1}},
		"an epoch with a CA hash":       {withCA, StartEpoch{N: 2, Init: "b", Supersedes: 1}},
		"formed before the CA hash":     {nil, MarkFormed{N: 1}},
		"another epoch formed":          {withCA, MarkFormed{N: 2}},
	} {
		t.Run(name, func(t *testing.T) {
			before := testState()
			if test.prepare != nil {
				test.prepare(&before)
			}
			require.Equal(t, before, Apply(before, test.decision))
		})
	}
}

func TestApply_DoesNotModifyInputState(t *testing.T) {
	before := testState()
	before.Epoch.CAHash = "c0ffee"
	before.Members = append(before.Members, Member{ID: "n", JoinIndex: 2})
	want := before.Clone()
	Apply(before, AssignAddress{ID: "n", Addr: netip.MustParseAddr("10.1.0.5"), Counter: 6})
	Apply(before, AssignName{ID: "n", Name: "n"})
	Apply(before, AssignRole{ID: "n", Role: Worker})
	Apply(before, MarkFormed{N: 1})
	require.Equal(t, want, before)
}

// Otherwise the two masters would be etcd's only voters until the missing tiebreaker member is noticed.
func TestFinishRestore_RetiresTiebreaker(t *testing.T) {
	s := testState()
	s.Epoch.CAHash = "c0ffee"
	s.Roles["c"] = Worker
	s.Tiebreaker = &Tiebreaker{N: 1, Masters: [2]NodeID{"a", "b"}, Witness: "witness1-x@192.0.2.9:4849", EtcdMember: "f", Joined: true}
	s.Restore = &Restore{N: 1, Node: "a", Snapshot: "x", Step: RestoreCancelling}
	called := Apply(s, FinishRestore{N: 1})
	require.Equal(t, RestoreCancelled, called.Restore.Step)
	require.Equal(t, s.Tiebreaker, called.Tiebreaker, "b goes on with the etcd that there was")

	s.Restore.Step = RestoreServing
	next := Apply(s, FinishRestore{N: 1})
	require.Equal(t, RestoreDone, next.Restore.Step)
	require.True(t, next.Tiebreaker.HasLeftEtcd())
	require.True(t, next.IsAwaitingTiebreaker())
}

// The ledger refuses a request for a non-member, which would fail the whole plan.
func TestCancelReplacement_DropsRequestForRevokedNode(t *testing.T) {
	for _, member := range []bool{true, false} {
		s := State{Replacement: &Replacement{Old: "w", Step: StepRemove, Request: RequestRemove}}
		if member {
			s.Members = []Member{{ID: "w"}}
		}
		s = Apply(s, CancelReplacement{Old: "w"})
		require.Nil(t, s.Replacement)
		_, request := s.Requests["w"]
		require.Equal(t, member, request)
	}
}
