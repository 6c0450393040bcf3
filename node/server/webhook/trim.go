package webhook

import (
	"cmp"
	"maps"
	"slices"
)

// TrimByKind returns at most limit elements of all, in order. It drops the oldest elements of the most frequent kind,
// so that a flood of one kind, such as reboot requests or a flapping node, cannot push out others, such as the
// admission of a user.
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
