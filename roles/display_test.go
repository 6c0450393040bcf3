package roles

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestJoinNames_FormatsList(t *testing.T) {
	for want, names := range map[string]string{"nobody": "", "a": "a", "a and b": "a b", "a, b and c": "a b c"} {
		require.Equal(t, want, JoinNames(strings.Fields(names)))
	}
}
