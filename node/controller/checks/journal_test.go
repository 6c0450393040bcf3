package checks

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/roles"
)

func entry(cursor, message string) string {
	return fmt.Sprintf(`{"__CURSOR":%q,"__REALTIME_TIMESTAMP":"60000000","MESSAGE":%s}`+"\n", cursor, message)
}

func TestJournal_FiltersAndPagesEntries(t *testing.T) {
	const own = "time=1 level=INFO msg=started"
	text := entry("a", `"`+own+`"`) + entry("b", `[104,105]`) + entry("c", "null")
	page, err := readPage(strings.NewReader(text), api.JournalRequest{Source: api.LogAgent})
	require.NoError(t, err)
	require.Equal(t, api.JournalPage{Lines: []string{own}, Cursor: "c"}, page, "a subprocess may print secrets")

	page, err = readPage(strings.NewReader(text), api.JournalRequest{Source: api.LogKernel})
	require.NoError(t, err)
	require.Equal(t, "1970-01-01T00:01:00Z hi", page.Lines[1])

	page, err = readPage(strings.NewReader(`{"SYSLOG_IDENTIFIER":"sshd","MESSAGE":"hi"}`), api.JournalRequest{Source: api.LogSystem})
	require.NoError(t, err)
	require.Equal(t, []string{"1970-01-01T00:00:00Z sshd: hi"}, page.Lines)

	page, err = readPage(strings.NewReader(""), api.JournalRequest{Cursor: "c"})
	require.NoError(t, err)
	require.Equal(t, "c", page.Cursor)

	full := entry("full", `"`+strings.Repeat("x", maxPageSize)+`"`)
	page, err = readPage(strings.NewReader(full+text), api.JournalRequest{Source: api.LogK3s})
	require.NoError(t, err)
	require.True(t, page.More)
	require.Equal(t, "full", page.Cursor)
}

func TestJournal_RequiresAdminForLogsWithSecrets(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "journalctl"), []byte("#!/bin/sh\n"), 0o755))
	t.Setenv("PATH", dir)
	operator := api.WithCaller(t.Context(), &api.Caller{Me: api.Me{Role: roles.LevelOperator}})
	for source := range journalFilters {
		_, err := Journal(t.Context(), api.JournalRequest{Source: source})
		require.NoError(t, err)
		if _, err = Journal(operator, api.JournalRequest{Source: source}); source == api.LogAgent {
			require.NoError(t, err)
		} else {
			require.ErrorIs(t, err, api.ErrRefused)
		}
	}
	_, err := Journal(t.Context(), api.JournalRequest{Source: "--root=/"})
	require.ErrorContains(t, err, "unknown log")
}

func FuzzJournalPage(f *testing.F) {
	f.Add(entry("a", "[1]"))
	f.Fuzz(func(_ *testing.T, text string) { _, _ = readPage(strings.NewReader(text), api.JournalRequest{}) })
}
