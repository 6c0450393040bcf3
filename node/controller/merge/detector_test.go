package merge

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/ledger"
)

func TestS28TwoSitesAreSaidOnBothSidesAndByNewcomers(t *testing.T) {
	red, blue := ledger.Site{ID: "red"}, ledger.Site{ID: "blue"}
	newer := ledger.Site{ID: "red", Generation: 1<<32 | 1}
	twin := ledger.Site{ID: "red", Generation: 1<<32 | 2}
	seen := func(sites ...ledger.Site) map[ledger.Site][]string {
		all := map[ledger.Site][]string{}
		for _, s := range sites {
			all[s] = []string{"n9", "n8"}
		}
		return all
	}
	require.Empty(t, memberConflicts(red, seen(red)))
	require.Empty(t, memberConflicts(red, seen(red, newer)), "it gives way")
	require.Empty(t, memberConflicts(newer, seen(red, newer)), "the others give way")
	for _, c := range []struct{ own, other ledger.Site }{{red, blue}, {blue, red}, {newer, twin}, {twin, newer}} {
		reason := memberConflicts(c.own, seen(c.own, c.other))
		require.Len(t, reason, 1)
		require.True(t, strings.HasPrefix(reason[0], "SiteConflict: "), reason)
		require.Contains(t, reason[0], "n8 and n9")
	}
	require.Empty(t, joinerConflict(seen(red, newer)))
	require.Contains(t, joinerConflict(seen(red, blue))[0], "joins none of them")
	require.Contains(t, joinerConflict(seen(newer, twin))[0], "SiteConflict")
}

func TestANewcomerAsksTheNewestGenerationAndNoneOfTwoThatAreEqual(t *testing.T) {
	old, one, twin := ledger.Site{ID: "s"}, ledger.Site{ID: "s", Generation: 1<<32 | 5},
		ledger.Site{ID: "s", Generation: 1<<32 | 7}
	require.Equal(t, []ledger.Site{one}, currentSites([]ledger.Site{old, one, old, one}))
	require.Equal(t, []ledger.Site{one, twin}, currentSites([]ledger.Site{one, twin, old}))
	require.Equal(t, []ledger.Site{old, {ID: "t"}}, currentSites([]ledger.Site{old, {ID: "t"}}))
}
