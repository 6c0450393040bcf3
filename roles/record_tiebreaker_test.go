package roles

import (
	"testing"

	"github.com/stretchr/testify/require"
)

const testWitness = "witness1-x@192.0.2.9:4849"

func TestTiebreaker_IsReplacedOnlyAfterItHasRetired(t *testing.T) {
	f := newFixture(t)
	first := Tiebreaker{N: 1, Masters: [2]NodeID{f.coordinator, f.master}, Witness: testWitness, Incarnation: "A", Nonce: "x"}
	with := func(change func(*Tiebreaker)) Tiebreaker {
		changed := first
		change(&changed)
		return changed
	}
	second := with(func(t *Tiebreaker) { t.N = 2 })
	retiring := with(func(t *Tiebreaker) { t.Retiring = true })
	f.requireRefused("two masters", f.coordinator, KeyTiebreaker, with(func(t *Tiebreaker) { t.Masters[1] = f.w1 }))
	f.requireRefused("two masters", f.coordinator, KeyTiebreaker, with(func(t *Tiebreaker) { t.Masters[1] = f.coordinator }))
	f.requireRefused("no witness", f.coordinator, KeyTiebreaker, with(func(t *Tiebreaker) { t.Witness = "" }))
	f.requireAllowed(f.coordinator, KeyTiebreaker, first)

	f.put(KeyTiebreaker, first)
	for _, refused := range []Tiebreaker{
		second,
		{N: 1},
		with(func(t *Tiebreaker) { t.Incarnation = "B" }),
		with(func(t *Tiebreaker) { t.Nonce = "y" }),
		with(func(t *Tiebreaker) { t.Masters[1] = f.w1 }),
	} {
		f.requireRefused("must retire", f.coordinator, KeyTiebreaker, refused)
	}
	f.requireAllowed(f.coordinator, KeyTiebreaker, with(func(t *Tiebreaker) { t.EtcdMember = "f" }))
	f.requireAllowed(f.coordinator, KeyTiebreaker, retiring)

	f.put(KeyTiebreaker, retiring)
	f.requireRefused("must retire", f.coordinator, KeyTiebreaker, first)
	f.requireRefused("must retire", f.coordinator, KeyTiebreaker, second)
	f.requireAllowed(f.coordinator, KeyTiebreaker, Tiebreaker{N: 1})

	f.put(KeyTiebreaker, Tiebreaker{N: 1})
	f.requireRefused("must retire", f.coordinator, KeyTiebreaker, first)
	f.requireAllowed(f.coordinator, KeyTiebreaker, second)
}

func TestState_NewMasterAwaitsTiebreakerOfItsOwnPair(t *testing.T) {
	of := func(other NodeID, joined, retiring bool) *Tiebreaker {
		return &Tiebreaker{N: 1, Masters: [2]NodeID{"a", other}, Witness: testWitness, Joined: joined, Retiring: retiring}
	}
	for name, c := range map[string]struct {
		configured int
		third      Role
		tiebreaker *Tiebreaker
		awaits     bool
	}{
		"two without a tiebreaker":            {2, Worker, nil, true},
		"it does not vote in etcd yet":        {2, Worker, of("b", false, false), true},
		"it votes in etcd":                    {2, Worker, of("b", true, false), false},
		"it is retiring":                      {2, Worker, of("b", true, true), true},
		"it serves a former master":           {2, Worker, of("c", true, false), true},
		"it serves a former master, of three": {3, Worker, of("c", true, false), true},
		"two grow to three":                   {3, MasterHA, of("b", true, false), false},
		"two of three need none":              {3, Worker, nil, false},
	} {
		s := testState()
		s.Epoch.CAHash = "c0ffee"
		s.Policy.AdditionalMasters = c.configured - 1
		s.Roles["c"] = c.third
		s.Tiebreaker = c.tiebreaker
		require.Equal(t, c.awaits, s.IsAwaitingTiebreaker(), name)
	}
}
