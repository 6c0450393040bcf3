package snapshot

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/k3s/upstream"
)

// runSQLite runs the sqlite3 CLI on a database and returns its output.
func runSQLite(t *testing.T, database, commands string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), "sqlite3", database, commands).CombinedOutput()
	require.NoError(t, err, string(out))
	return strings.TrimSpace(string(out))
}

// K3s keeps writing during the copy, and SQLite would restart its WAL after each write. The copy must be a consistent
// view from its start, and must not block writes.
func TestLockedSQLite_CopiesConsistentlyDuringWrites(t *testing.T) {
	systemtest.Needs(t, "sqlite3")
	s := newTestStore(t, map[string]string{"state.db": ""})
	dir := s.Root + upstream.DatabaseDir
	writer := exec.CommandContext(t.Context(), "sqlite3", "-bail", filepath.Join(dir, "state.db"))
	in, err := writer.StdinPipe()
	require.NoError(t, err)
	out, err := writer.StdoutPipe()
	require.NoError(t, err)
	writer.Stderr = writer.Stdout
	require.NoError(t, writer.Start())
	answers := bufio.NewScanner(out)
	query := func(text string) string {
		_, err := fmt.Fprintln(in, text)
		require.NoError(t, err)
		require.True(t, answers.Scan())
		return answers.Text()
	}
	require.Equal(t, "wal", query("PRAGMA journal_mode=WAL;"))
	require.Equal(t, "1", query("PRAGMA wal_autocheckpoint=1;"))
	query("CREATE TABLE kine(id INTEGER PRIMARY KEY, value BLOB); SELECT 1;")
	written := 0
	write := func(times int) {
		for range times {
			written++
			require.Equal(t, fmt.Sprint(written), query(fmt.Sprintf(
				"BEGIN IMMEDIATE; INSERT INTO kine VALUES(%d, randomblob(9000)); DELETE FROM kine WHERE id < %d; COMMIT; SELECT %d;",
				written, written-20, written)), "a write fails")
		}
	}
	for _, before := range []int{30, 1, 0, 7} {
		write(before)
		want, copied := written, t.TempDir()
		require.NoError(t, withLockedSQLite(t.Context(), dir, func(name string, content io.Reader) error {
			write(5)
			text, err := io.ReadAll(content)
			require.NoError(t, err)
			return os.WriteFile(filepath.Join(copied, name), text, 0o600)
		}))
		require.Equal(t, fmt.Sprintf("ok\n%d", want),
			runSQLite(t, filepath.Join(copied, "state.db"), "PRAGMA integrity_check; SELECT max(id) FROM kine"))
	}
	snap, err := s.Save(t.Context(), Snapshot{}, nil)
	require.NoError(t, err)
	require.Equal(t, SQLite, snap.Kind)
	require.Equal(t, fmt.Sprint(written), runSQLite(t, filepath.Join(s.dir(snap.Name), "state.db"), "SELECT max(id) FROM kine"))
	require.NoError(t, in.Close())
	require.NoError(t, writer.Wait())

	// The last connection deleted the WAL when it closed.
	_, err = s.Save(t.Context(), Snapshot{}, nil)
	require.ErrorIs(t, err, errNotOpen)
	_, err = s.SaveOffline(Snapshot{})
	require.NoError(t, err)
}
