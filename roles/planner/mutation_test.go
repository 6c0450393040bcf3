package planner

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/roles"
)

// requireMutationsMatchApply requires that the state read back after a commit equals the result of roles.Apply.
func requireMutationsMatchApply(t *rapid.T, s roles.State, decisions []roles.Decision) {
	ledger := viewOf(t, s)
	before, err := roles.ReadState(ledger)
	require.NoError(t, err)
	changes, err := roles.BuildMutations(ledger, decisions)
	require.NoError(t, err)
	after, err := roles.ReadState(ledger.with(changes))
	require.NoError(t, err)
	want := roles.Apply(before, decisions...)
	want.NextAddress = max(want.NextAddress, 1) // 0 and 1 are equivalent
	require.Equal(t, want, after)
}

// requireAllowed requires that the planner's decisions pass validation. A refused plan would be retried forever and
// block all other decisions.
func requireAllowed(t require.TestingT, s roles.State, coordinator roles.NodeID, decisions []roles.Decision) {
	for len(decisions) > 0 && s.IsMember(coordinator) { // otherwise another node would be planning
		if masters := s.Masters(); s.Roles[coordinator] == roles.Worker && len(masters) > 0 {
			coordinator = masters[0] // a demoted coordinator transfers its leadership
		}
		part := Plan{Decisions: decisions}.FirstBatch(s)
		ledger := viewOf(t, s)
		for _, m := range s.Members {
			if m.Removed { // removal deletes the name and role
				delete(ledger, roles.NameKey(m.ID))
				delete(ledger, roles.RoleKey(m.ID))
			}
		}
		changes, err := roles.BuildMutations(ledger, part)
		require.NoError(t, err)
		p := roles.Proposal{Author: coordinator, Coordinator: coordinator, Before: ledger, Verifier: permissiveVerifier{}}
		_, err = p.Validate(changes, func(kept []roles.Mutation) roles.View { return ledger.with(kept) })
		require.NoError(t, err, "%+v", part)
		s = roles.Apply(s, part...)
		decisions = decisions[len(part):]
	}
}

// permissiveVerifier is a Verifier for nodes without keys.
type permissiveVerifier struct{}

func (permissiveVerifier) IsNodeID(id roles.NodeID) bool { return id != "" }
func (permissiveVerifier) VerifyJoinRequest(roles.NodeID, []byte) (roles.MemberRecord, error) {
	return roles.MemberRecord{}, nil
}
func (permissiveVerifier) Recipients([]byte) ([]roles.NodeID, error)     { return nil, nil }
func (permissiveVerifier) HasSignedMerge(roles.Merge, roles.NodeID) bool { return false }

// fakeView is an in-memory roles.View.
type fakeView map[string]roles.Entry

func (r fakeView) Get(key string) (roles.Entry, bool) {
	e, available := r[key]
	return e, available
}

func (r fakeView) List(prefix string) []roles.Entry {
	var all []roles.Entry
	for _, key := range slices.Sorted(maps.Keys(r)) {
		if strings.HasPrefix(key, prefix) {
			all = append(all, r[key])
		}
	}
	return all
}

func (r fakeView) Genesis() (roles.Genesis, bool) {
	genesis, available, err := roles.Read[roles.Genesis](r, roles.KeyGenesis)
	return genesis.Value, available && err == nil
}

// with returns the ledger after a transaction.
func (r fakeView) with(changes []roles.Mutation) fakeView {
	next := maps.Clone(r)
	index := uint64(1)
	for _, e := range r {
		index = max(index, e.Index+1)
	}
	for _, c := range changes {
		delete(next, c.Key)
		if c.Value != nil {
			next[c.Key] = roles.Entry{Key: c.Key, Value: c.Value, Index: index}
		}
	}
	return next
}

// viewOf returns a ledger whose records represent s.
func viewOf(t require.TestingT, s roles.State) fakeView {
	b := fakeView{}
	put := func(key string, index uint64, v any) {
		value, err := json.Marshal(v)
		require.NoError(t, err)
		b[key] = roles.Entry{Key: key, Value: value, Index: index}
	}
	genesis := roles.Genesis{Range: s.Policy.Range.String()}
	for _, id := range s.FoundingMasters {
		genesis.Masters = append(genesis.Masters, string(id))
	}
	put(roles.KeyGenesis, 1, genesis)
	put(roles.KeyPolicy, 1, s.Policy)
	put(roles.KeyReassignments, 1, s.Reassignments)
	put(roles.KeyCounter, 1, roles.Counter{Next: s.NextAddress})
	for _, m := range s.Members {
		put(roles.MemberKey(m.ID), m.JoinIndex, m)
		if m.Removed {
			put(roles.RemovedKey(m.ID), 1, roles.Removed{})
		}
	}
	for id, role := range s.Roles {
		g := s.RoleGenerations[id]
		put(roles.RoleKey(id), 1, roles.RoleRecord{Role: role, RoleGeneration: g.N, Cleared: g.Cleared, RoleHistory: g.RoleHistory})
	}
	for id, addr := range s.Addresses {
		put(roles.AddressKey(id), 1, roles.Address{Addr: addr})
	}
	for id, name := range s.Names {
		put(roles.NameKey(id), 1, roles.Name{Name: name, Row: s.Rows[id]})
	}
	for id, request := range s.Requests {
		put(roles.RequestKey(id), 1, roles.RequestRecord{Action: request})
	}
	if s.Epoch != nil {
		put(roles.KeyEpoch, 1, s.Epoch)
	}
	if s.Replacement != nil {
		put(roles.KeyReplacement, 1, s.Replacement)
	}
	if s.Tiebreaker != nil {
		put(roles.KeyTiebreaker, 1, s.Tiebreaker)
	}
	if s.Restore != nil {
		put(roles.KeyRestore, 1, s.Restore)
	}
	return b
}
