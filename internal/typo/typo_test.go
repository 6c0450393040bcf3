package typo

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestDistance_CountsEachEditOnce(t *testing.T) {
	for word, want := range map[string]int{"node": 0, "nod": 1, "nodes": 1, "note": 1, "ndoe": 1, "oned": 2, "": 4} {
		assert.Equal(t, want, Distance(word, "node"), word)
		assert.Equal(t, want, Distance("node", word), word)
	}
}
