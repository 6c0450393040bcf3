package config

import (
	"errors"
	"flag"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var update = flag.Bool("update", false, "regenerate golden files and the reference pages")

// golden compares got with a file, or rewrites the file if -update is set.
func golden(t *testing.T, path, got string) {
	t.Helper()
	if *update {
		require.NoError(t, os.WriteFile(path, []byte(got), 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, string(want), got, "regenerate with -update")
}

// checkTestToken accepts only tokens with Kairos's prefix. For tokens that start with "leak", its error contains the
// token.
func checkTestToken(token string) error {
	switch {
	case strings.HasPrefix(token, "b3Rw"):
		return nil
	case strings.HasPrefix(token, "leak"):
		return errors.New("cannot read token " + token)
	}
	return errors.New("the checksum is wrong")
}
