package founding

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestIncarnation_IsStableUntilStorageIsWiped(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "ledger")
	first, err := Incarnation(dir)
	require.NoError(t, err)
	again, err := Incarnation(dir)
	require.NoError(t, err)
	require.Equal(t, first, again)
	require.NoError(t, os.RemoveAll(dir))
	other, err := Incarnation(dir)
	require.NoError(t, err)
	require.NotEqual(t, first, other)
	require.NoError(t, os.WriteFile(filepath.Join(dir, incarnationFile), []byte("zz"), 0o600))
	require.NoError(t, os.RemoveAll(filepath.Join(dir, "spare")))
	_, err = Incarnation(dir)
	require.ErrorContains(t, err, "corrupt")
}
