package roster

import (
	"encoding/json"
	"fmt"
	"slices"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/token"
)

// history returns the successive rosters of a fleet directory.
func history(t *rapid.T, ids []peer.ID) (all []Roster) {
	r := Roster{Admins: Admins{Keys: ids[:1]}}
	for step := range rapid.IntRange(1, len(ids)-1).Draw(t, "steps") {
		r.Sites, r.Denials = slices.Clone(r.Sites), slices.Clone(r.Denials)
		key := []token.SiteKey{token.SiteKey(fmt.Sprint("key", step))}
		i := rapid.IntRange(0, max(0, len(r.Sites)-1)).Draw(t, "site")
		change := rapid.SampledFrom([]string{"add", "rotate", "pin", "remove", "deny", "admins"}).Draw(t, "change")
		switch {
		case change == "add" || len(r.Sites) == 0:
			r.Sites = append(r.Sites, Site{Keys: key})
		case change == "rotate":
			r.Sites[i].Keys = slices.Concat(r.Sites[i].Keys, key)
		case change == "pin":
			r.Sites[i].Nodes = slices.Concat(r.Sites[i].Nodes, ids[step:step+1])
		case change == "remove":
			r.Denials = append(r.Denials, string(r.Sites[i].ID()))
			r.Sites = slices.Delete(r.Sites, i, i+1)
		case change == "deny":
			r.Denials = append(r.Denials, ids[i].String())
		case change == "admins":
			r.Admins = Admins{Serial: r.Admins.Serial + 1, Keys: ids[step+1 : step+2]}
		}
		all = append(all, r)
	}
	return all
}

func TestMerge_EndsWithNewestRosterInAnyOrder(t *testing.T) {
	var ids []peer.ID
	for i := range 20 {
		ids = append(ids, identitytest.PeerID(t, i))
	}
	rapid.Check(t, func(t *rapid.T) {
		checkouts := history(t, ids)
		newest := checkouts[len(checkouts)-1]
		var parts []Roster
		for _, r := range append(rapid.SliceOfN(rapid.SampledFrom(checkouts), 0, 8).Draw(t, "old"), newest) {
			parts = append(parts, r.Split(4)...)
		}
		var got Roster
		for _, part := range rapid.Permutation(parts).Draw(t, "order") {
			got, _ = NewIndex(got).Merge(part)
		}
		require.Equal(t, newest.Admins, got.Admins)
		require.Equal(t, slices.Compact(slices.Sorted(slices.Values(newest.Denials))), got.Denials)
		require.ElementsMatch(t, newest.Sites, got.Sites)
		for _, r := range checkouts {
			_, outcome := NewIndex(got).Merge(r)
			require.False(t, outcome.HasNews)
		}
	})
}

func TestMerge_DecidesByHistoryOfKeys(t *testing.T) {
	type keys = []token.SiteKey
	index := NewIndex(Roster{Sites: []Site{{Keys: keys{"a", "b"}}, {Keys: keys{"x"}}}})
	for name, c := range map[string]struct {
		update keys
		want   token.SiteKey
		isOld  bool
	}{
		"before the rotation":       {keys{"a"}, "b", true},
		"logged in after it":        {keys{"b"}, "b", false},
		"missed one rotation":       {keys{"a", "c"}, "c", false},
		"returned to the first":     {keys{"b", "a"}, "a", false},
		"claims another site's key": {keys{"a", "b", "x"}, "b", true},
	} {
		got, outcome := index.Merge(Roster{Sites: []Site{{Keys: c.update}}})
		require.Equal(t, keys{"a", c.want}, keys{got.Sites[0].ID(), got.Sites[0].Key()}, name)
		require.Equal(t, index.roster.Sites[1:], got.Sites[1:], name)
		require.Equal(t, c.isOld, len(outcome.Old) > 0, name)
	}
}

func FuzzRoster(f *testing.F) {
	f.Add([]byte(`{"sites":[{"keys":["a","b"]},{"keys":["b"],"nodes":[null]}],"denials":["c"]}`))
	f.Add([]byte(`{"sites":[{}]}`))
	f.Fuzz(func(_ *testing.T, text []byte) {
		var r Roster
		if json.Unmarshal(text, &r) == nil {
			merged, _ := NewIndex(Roster{}).Merge(r)
			NewIndex(merged).Merge(r)
		}
	})
}
