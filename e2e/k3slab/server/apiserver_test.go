package server

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMergeArgs_ReplacesOurValueUnlessExtended(t *testing.T) {
	for users, want := range map[string]string{
		"a=2 --a=3": "--b=1 --a=2 --a=3",
		"a+=2 a=3":  "--a=1 --b=1 --a=2 --a=3",
		"a-=2":      "--a=2 --a=1 --b=1",
		"c":         "--a=1 --b=1 --c=true",
	} {
		require.Equal(t, strings.Fields(want), mergeArgs([]string{"--a=1", "--b=1"}, strings.Fields(users)), users)
	}
}
