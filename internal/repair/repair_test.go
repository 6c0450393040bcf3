package repair

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

var errDamage = errors.New("checksum mismatch")

func TestJournal_KeepsLatestDamagedDirectory(t *testing.T) {
	j := Journal{Dir: t.TempDir()}
	dir := filepath.Join(j.Dir, "log")
	for _, name := range []string{"first", "second"} {
		require.NoError(t, os.MkdirAll(filepath.Join(dir, name), 0o700))
		require.NoError(t, j.Begin("the log", errDamage, dir))
	}
	require.NoError(t, j.Begin("the log", errDamage, dir), "resumed after a power cut")

	require.NoDirExists(t, dir)
	require.NoDirExists(t, filepath.Join(dir+Suffix, "first"))
	require.DirExists(t, filepath.Join(dir+Suffix, "second"))
}

func TestJournal_LimitsEachSubjectPerPeriod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := Journal{Dir: t.TempDir()}
		for range Limit {
			require.NoError(t, j.Begin("the log", errDamage))
		}
		file := filepath.Join(j.Dir, "log")
		require.NoError(t, os.WriteFile(file, nil, 0o600))

		err := j.Begin("the log", errDamage, file)
		require.ErrorIs(t, err, ErrLimit)
		require.ErrorIs(t, err, errDamage)
		require.FileExists(t, file)
		require.NoError(t, j.Begin("the key", errDamage))

		time.Sleep(Period)
		require.Empty(t, j.Recent())
		require.NoError(t, j.Begin("the log", errDamage, file))
	})
}

func TestJournal_SurvivesItsOwnDamage(t *testing.T) {
	j := Journal{Dir: t.TempDir()}
	require.NoError(t, os.WriteFile(j.Path(), []byte(`[{"ti`), 0o600))
	require.NoError(t, j.Begin("the log", errDamage))
	require.Len(t, j.Recent(), 1)
}
