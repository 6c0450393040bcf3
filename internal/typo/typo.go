// Package typo measures how far a mistyped word is from a known one.
package typo

// Distance returns the optimal string alignment distance: the number of insertions, deletions, substitutions and
// adjacent transpositions of bytes. A transposition is one edit, because it is the most common typo.
func Distance(a, b string) int {
	before, last, row := make([]int, len(b)+1), make([]int, len(b)+1), make([]int, len(b)+1)
	for j := range last {
		last[j] = j
	}
	for i := 1; i <= len(a); i++ {
		row[0] = i
		for j := 1; j <= len(b); j++ {
			change := 1
			if a[i-1] == b[j-1] {
				change = 0
			}
			row[j] = min(last[j]+1, row[j-1]+1, last[j-1]+change)
			if transposed := min(i, j) > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1]; transposed {
				row[j] = min(row[j], before[j-2]+1)
			}
		}
		before, last, row = last, row, before
	}
	return last[len(b)]
}
