package checks

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestANewClusterWaitsForTheClock(t *testing.T) {
	root := t.TempDir()
	require.Empty(t, awaitsTime(root, 0), "another service sets it")
	require.NoError(t, os.MkdirAll(root+timesync, 0o755))
	require.NotEmpty(t, awaitsTime(root, 0))
	require.Empty(t, awaitsTime(root, clockPatience), "there is no time server")
	require.NoError(t, os.WriteFile(filepath.Join(root+timesync, "synchronized"), nil, 0o600))
	require.Empty(t, awaitsTime(root, 0))
}
