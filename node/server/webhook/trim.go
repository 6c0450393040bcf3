package webhook

import (
	"cmp"
	"maps"
	"slices"
)

// TrimByKind returns as many of all as may be kept, in their order. The oldest go of the kind that there is most of: an
// operator who asks for a thousand restarts, or a node that comes and goes, pushes out nothing but its own. Else that
// would hide who was let in meanwhile.
func TrimByKind[E any](all []E, limit int, kind func(E) string) []E {
	count, drop := map[string]int{}, map[string]int{}
	for _, e := range all {
		count[kind(e)]++
	}
	for range max(0, len(all)-limit) {
		largest := slices.MaxFunc(slices.Sorted(maps.Keys(count)), func(a, b string) int { return cmp.Compare(count[a], count[b]) })
		count[largest]--
		drop[largest]++
	}
	return slices.DeleteFunc(slices.Clone(all), func(e E) bool {
		drop[kind(e)]--
		return drop[kind(e)] >= 0
	})
}
