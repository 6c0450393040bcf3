package repair

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func newSpare(t *testing.T) (Spare, Journal) {
	j := Journal{Dir: t.TempDir()}
	s := SpareOf(filepath.Join(j.Dir, "key"))
	require.NoError(t, s.Write([]byte("old")))
	require.NoError(t, s.Write([]byte("new")))
	return s, j
}

func requireRestored(t *testing.T, s Spare, j Journal, repairs int) {
	t.Helper()
	require.NoError(t, s.Restore(j))
	content, err := os.ReadFile(s.File)
	require.NoError(t, err)
	require.Equal(t, "new", string(content))
	require.Len(t, j.Recent(), repairs)
}

func TestSpare_SurvivesDamageToEitherFile(t *testing.T) {
	for _, damaged := range []string{"", "ne", "now", "old"} {
		s, j := newSpare(t)
		require.NoError(t, os.WriteFile(s.copies()[0], []byte(damaged), 0o600))
		requireRestored(t, s, j, 0)
		require.NoError(t, s.Keep([]byte("new")))

		require.NoError(t, os.WriteFile(s.File, []byte(damaged), 0o600))
		requireRestored(t, s, j, 1)
		require.FileExists(t, s.File+Suffix)

		require.NoError(t, os.Remove(s.File))
		requireRestored(t, s, j, 2)
	}
}

func TestSpare_IgnoresInterruptedUpdate(t *testing.T) {
	s, j := newSpare(t)
	require.NoError(t, s.writeCopy([]byte("newer")))
	requireRestored(t, s, j, 0)
}

func TestSpare_DoesNotRestoreRemovedFile(t *testing.T) {
	s, j := newSpare(t)
	require.NoError(t, s.Remove())
	require.NoError(t, s.Restore(j))
	require.NoFileExists(t, s.File)
}
