package tree

// Nearest returns the candidate with the smallest edit distance from word, or false if none is close enough to be a
// likely typo. Up to a third of the word may differ, or two letters if it has more than three.
func Nearest(word string, candidates []string) (string, bool) {
	const longest = 64 // the cost is quadratic and word is untrusted
	if word == "" || len(word) > longest {
		return "", false
	}
	best, found := max(min(2, len(word)-2), 1, len(word)/3)+1, ""
	for _, c := range candidates {
		if d := editDistance(word, c); d < best {
			best, found = d, c
		}
	}
	if found == "" {
		found = matchPrefix(word, candidates)
	}
	return found, found != ""
}

// matchPrefix returns the only candidate that shares most of word as a prefix, such as master_nodes for masters.
func matchPrefix(word string, candidates []string) string {
	const least = 4 // minimum length of the common prefix
	found := ""
	for _, c := range candidates {
		common := 0
		for common < min(len(word), len(c)) && fold(word[common]) == fold(c[common]) {
			common++
		}
		if common >= least && 3*common >= 2*len(word) {
			if found != "" {
				return ""
			}
			found = c
		}
	}
	return found
}

// editDistance returns the optimal string alignment distance. A transposition is one edit, because it is the most
// common typo.
func editDistance(a, b string) int {
	before, last, row := make([]int, len(b)+1), make([]int, len(b)+1), make([]int, len(b)+1)
	for j := range last {
		last[j] = j
	}
	for i := 1; i <= len(a); i++ {
		row[0] = i
		for j := 1; j <= len(b); j++ {
			change := 1
			if fold(a[i-1]) == fold(b[j-1]) {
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

// fold ignores case and treats - as _, so that variants such as networkID and network-id match network_id closely.
func fold(c byte) byte {
	switch {
	case c == '-':
		return '_'
	case 'A' <= c && c <= 'Z':
		return c + 'a' - 'A'
	}
	return c
}
