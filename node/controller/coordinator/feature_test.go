package coordinator

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

func TestCommonLevel_IsLowestLevelOfAllMembers(t *testing.T) {
	a, b := roles.Member{ID: sitetest.A}, roles.Member{ID: sitetest.B}
	removed := roles.Member{ID: sitetest.B, Removed: true}
	for name, c := range map[string]struct {
		members []roles.Member
		levels  map[string]int
		want    int
		known   bool
	}{
		"nobody": {},
		"one": {
			members: []roles.Member{a}, levels: map[string]int{sitetest.A: 3}, want: 3, known: true,
		},
		"the lowest": {
			members: []roles.Member{a, b}, levels: map[string]int{sitetest.A: 3, sitetest.B: 2}, want: 2, known: true,
		},
		"one was not heard": {members: []roles.Member{a, b}, levels: map[string]int{sitetest.A: 3}},
		"one says nothing of it": {
			members: []roles.Member{a, b}, levels: map[string]int{sitetest.A: 3, sitetest.B: 0},
		},
		"removed members are apart": {
			members: []roles.Member{a, removed}, levels: map[string]int{sitetest.A: 3}, want: 3, known: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			level, known := commonLevel(c.members, func(id roles.NodeID) (site.Facts, bool) {
				level, ok := c.levels[string(id)]
				return site.Facts{FeatureLevel: level}, ok
			})
			require.Equal(t, c.known, known)
			require.Equal(t, c.want, level)
		})
	}
}

func TestRaiseFeatureLevel_IsRaisedOnceAllNodesSupportIt(t *testing.T) {
	b := controllertest.NewSingleNodeSite(t)
	knows := func(masters ...string) bool {
		genesis, _ := b.Snapshot().View.Genesis()
		genesis.Masters = masters
		_, err := b.Ledger.Propose(t.Context(),
			decisions.Txn{}.Set(roles.KeyGenesis, sitetest.Record(t, roles.KeyGenesis, 0, genesis).Value))
		require.NoError(t, err)
		_, err = RaiseFeatureLevel(t.Context(), controllertest.Env(b.Ledger), b.Snapshot())
		require.NoError(t, err)
		return roles.AllSupport(b.Ledger.View(), 2)
	}
	self := string(b.Self)
	b.Publish(func(f *site.Facts) { f.FeatureLevel = 1 }) // the level of its other slot
	require.False(t, knows(self))
	b.Publish(func(f *site.Facts) { f.FeatureLevel = 2 })
	require.False(t, knows(self, sitetest.B), "a founding master has yet to enrol, and may run an older version")
	require.True(t, knows(self))
}
