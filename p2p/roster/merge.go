package roster

import (
	"maps"
	"slices"

	"github.com/muster-edge/muster/p2p/token"
)

// OldAdmins stands for [Roster.Admins] in [Outcome.Old].
const OldAdmins = "admins"

// Outcome says how an update compares with a roster.
type Outcome struct {
	// HasNews is set if the update has something that the roster lacked.
	HasNews bool `json:"news,omitempty"`
	// Old lists the entries that are refused, because the roster has newer ones: [OldAdmins], or a [Site.ID].
	Old []string `json:"old,omitempty"`
}

// Merge returns the roster with what is new in an update. An old entry does not hold up the others, so that an old
// checkout can still deny a stolen key.
func (x *Index) Merge(update Roster) (Roster, Outcome) {
	m := merger{
		Roster: Roster{Admins: x.roster.Admins, Sites: slices.Clone(x.roster.Sites)},
		byKey:  maps.Clone(x.byKey),
	}
	m.Denials = slices.Compact(slices.Sorted(slices.Values(slices.Concat(x.roster.Denials, update.Denials))))
	m.HasNews = len(m.Denials) > len(x.roster.Denials)
	for _, s := range update.Sites {
		m.mergeSite(s)
	}
	m.mergeAdmins(update.Admins)
	m.Sites = slices.DeleteFunc(m.Sites, m.deniesSite)
	return m.Roster, m.Outcome
}

type merger struct {
	Roster
	Outcome
	byKey map[token.SiteKey]int
}

// mergeAdmins accepts other keys under the same serial, as from a timer that does not commit what it writes.
func (m *merger) mergeAdmins(update Admins) {
	isSame := slices.Equal(update.Keys, m.Admins.Keys)
	switch {
	case len(update.Keys) == 0, isSame && update.Serial <= m.Admins.Serial:
	case update.Serial < m.Admins.Serial:
		m.Old = append(m.Old, OldAdmins)
	default:
		m.Admins = update
		m.HasNews = true
	}
}

func (m *merger) mergeSite(update Site) {
	var matches []int
	for _, key := range update.Keys {
		if i, ok := m.byKey[key]; ok && !slices.Contains(matches, i) {
			matches = append(matches, i)
		}
	}
	isOld := len(matches) == 1 && update.isOlderThan(m.Sites[matches[0]])
	// With several matches, the entry claims the key of another site.
	if isOld || len(matches) > 1 || m.deniesSite(update) {
		m.Old = append(m.Old, string(update.ID()))
		return
	}
	i := len(m.Sites)
	switch {
	case len(matches) == 0:
		m.Sites = append(m.Sites, update)
	case m.Sites[matches[0]].includes(update):
		return
	default:
		i = matches[0]
		m.Sites[i] = m.Sites[i].with(update)
	}
	m.HasNews = true
	for _, key := range m.Sites[i].Keys {
		m.byKey[key] = i
	}
}

// isOlderThan reports whether other has replaced the token of s, and s does not know of that. If it does, the site has
// returned to that token, as after a restore.
func (s Site) isOlderThan(other Site) bool {
	return slices.Contains(other.Keys, s.Key()) && !slices.Contains(s.Keys, other.Key())
}

func (s Site) includes(update Site) bool {
	return s.Key() == update.Key() && len(without(update.Nodes, s.Nodes)) == 0
}

// with keeps the nodes that update omits until the token changes, because only that proves update to be the newer.
func (s Site) with(update Site) Site {
	if s.Key() == update.Key() {
		nodes := slices.Concat(update.Nodes, without(s.Nodes, update.Nodes))
		return Site{Keys: s.Keys, Nodes: nodes[:min(len(nodes), MaxNodes)]}
	}
	keys := slices.Concat(s.Keys, without(update.Keys, s.Keys), []token.SiteKey{update.Key()})
	keys = slices.Compact(keys)
	if len(keys) > MaxKeys {
		keys = slices.Delete(keys, 1, len(keys)-MaxKeys+1)
	}
	return Site{Keys: keys, Nodes: update.Nodes}
}

func without[T comparable](all, unwanted []T) []T {
	return slices.DeleteFunc(slices.Clone(all), func(item T) bool { return slices.Contains(unwanted, item) })
}
