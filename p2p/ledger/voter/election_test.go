package voter

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestIsBestCandidate_RequiresLongestLogAndMajority(t *testing.T) {
	local := hello{Server: "b", LastIndex: 7}
	away := hello{}
	for name, c := range map[string]struct {
		others []hello
		want   bool
	}{
		"alone in its site":            {nil, true},
		"two of three":                 {[]hello{{Server: "c", LastIndex: 7}, away}, true},
		"one of three":                 {[]hello{away, away}, false},
		"another one has a longer log": {[]hello{{Server: "c", LastIndex: 8}, away}, false},
		"the smaller ID stands":        {[]hello{{Server: "a", LastIndex: 7}, away}, false},
		"there is a coordinator":       {[]hello{{Server: "c", LastIndex: 7, Leader: "d"}, away}, false},
	} {
		require.Equal(t, c.want, isBestCandidate(local, append(c.others, away)), name) // its own entry is empty
	}
}
