package durable

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

func TestWriteFile_ReplacesContentAndPermissions(t *testing.T) {
	defer unix.Umask(unix.Umask(0o077))
	path := filepath.Join(t.TempDir(), "file")
	require.NoError(t, WriteFile(path, []byte("old"), 0o600))
	require.NoError(t, WriteFile(path, []byte("new"), 0o644))
	requireFile(t, path, "new", 0o644)
	requireOnlyFile(t, path)
}

func TestWrite_KeepsOldFileOnError(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	require.NoError(t, WriteFile(path, []byte("old"), 0o600))
	broken := errors.New("the line broke")
	require.ErrorIs(t, Write(path, 0o644, func(w io.Writer) error {
		_, err := io.WriteString(w, "half of it")
		return errors.Join(err, broken)
	}), broken)
	requireFile(t, path, "old", 0o600)
	requireOnlyFile(t, path)
}

func TestWriteFile_RemovesTempFileWhenRenameFails(t *testing.T) {
	path := filepath.Join(t.TempDir(), "folder")
	require.NoError(t, os.MkdirAll(filepath.Join(path, "full"), 0o700))
	require.ErrorContains(t, WriteFile(path, nil, 0o600), path)
	require.DirExists(t, filepath.Join(path, "full"))
	requireOnlyFile(t, path)
}

func TestWriteIfChanged_SkipsUnchangedContent(t *testing.T) {
	path := filepath.Join(t.TempDir(), "folder", "file")
	for _, step := range []struct {
		text  string
		wrote bool
	}{{"one", true}, {"one", false}, {"two", true}} {
		wrote, err := WriteIfChanged(path, []byte(step.text), 0o600)
		require.NoError(t, err)
		require.Equal(t, step.wrote, wrote)
		requireFile(t, path, step.text, 0o600)
	}
}

func TestTempPattern_MatchesTempFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	require.NoError(t, Write(path, 0o600, func(io.Writer) error {
		left, err := filepath.Glob(TempPattern(path))
		require.Len(t, left, 1)
		return err
	}))
}

func TestRename_ReplacesTarget(t *testing.T) {
	dir := t.TempDir()
	from, to := filepath.Join(dir, "partial", "file"), filepath.Join(dir, "file")
	require.NoError(t, os.Mkdir(filepath.Dir(from), 0o700))
	require.NoError(t, WriteFile(from, []byte("new"), 0o600))
	require.NoError(t, WriteFile(to, []byte("old"), 0o600))
	require.NoError(t, Rename(from, to))
	requireFile(t, to, "new", 0o600)
	require.NoFileExists(t, from)
}

func requireFile(t *testing.T, path, text string, perm os.FileMode) {
	t.Helper()
	got, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, text, string(got))
	info, err := os.Stat(path)
	require.NoError(t, err)
	require.Equal(t, perm, info.Mode().Perm())
}

// requireOnlyFile requires that path is the only entry in its directory.
func requireOnlyFile(t *testing.T, path string) {
	t.Helper()
	entries, err := os.ReadDir(filepath.Dir(path))
	require.NoError(t, err)
	require.Len(t, entries, 1)
	require.Equal(t, filepath.Base(path), entries[0].Name())
}

func TestReadJSON_TellsMissingFromDamaged(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	value := 1
	require.ErrorIs(t, ReadJSON(path, &value), os.ErrNotExist)
	require.Equal(t, 1, value)

	require.NoError(t, WriteJSON(path, 2))
	require.NoError(t, ReadJSON(path, &value))
	require.Equal(t, 2, value)

	require.NoError(t, WriteFile(path, nil, 0o600))
	err := ReadJSON(path, &value)
	require.Error(t, err)
	require.NotErrorIs(t, err, os.ErrNotExist)
}

func TestRemoveIfExists_IgnoresOnlyAMissingFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	require.NoError(t, WriteFile(path, nil, 0o600))
	require.Error(t, RemoveIfExists(filepath.Dir(path)))
	require.NoError(t, RemoveIfExists(path))
	require.NoFileExists(t, path)
	require.NoError(t, RemoveIfExists(path))
}
