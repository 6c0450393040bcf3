package tree

import (
	"strings"

	"github.com/muster-edge/muster/internal/typo"
)

// Nearest returns the candidate with the smallest edit distance from word, or false if none is close enough to be a
// likely typo. Up to a third of the word may differ, or two letters if it has more than three.
func Nearest(word string, candidates []string) (string, bool) {
	const longest = 64 // the cost is quadratic and word is untrusted
	if word == "" || len(word) > longest {
		return "", false
	}
	best, found := max(min(2, len(word)-2), 1, len(word)/3)+1, ""
	for _, c := range candidates {
		if d := typo.Distance(fold(word), fold(c)); d < best {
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
	word = fold(word)
	found := ""
	for _, c := range candidates {
		folded := fold(c)
		common := 0
		for common < min(len(word), len(folded)) && word[common] == folded[common] {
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

// fold ignores case and treats - as _, so that variants such as networkID and network-id match network_id closely.
func fold(word string) string { return strings.ToLower(strings.ReplaceAll(word, "-", "_")) }
