package webhook

import (
	"cmp"
	"maps"
	"slices"
)

// Newest returns as many of all as may be kept, in their order. The oldest go of the kind that there is most of: an
// operator who asks for a thousand restarts, or a node that comes and goes, pushes out nothing but its own. Else that
// would hide who was let in meanwhile.
func Newest[E any](all []E, kept int, kind func(E) string) []E {
	count, leave := map[string]int{}, map[string]int{}
	for _, e := range all {
		count[kind(e)]++
	}
	for range max(0, len(all)-kept) {
		most := slices.MaxFunc(slices.Sorted(maps.Keys(count)), func(a, b string) int { return cmp.Compare(count[a], count[b]) })
		count[most]--
		leave[most]++
	}
	return slices.DeleteFunc(slices.Clone(all), func(e E) bool {
		leave[kind(e)]--
		return leave[kind(e)] >= 0
	})
}
