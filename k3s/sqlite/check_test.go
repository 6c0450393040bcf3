package sqlite

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
)

const (
	testPageSize = 1024
	schema       = `PRAGMA page_size=1024; PRAGMA journal_mode=WAL;
		CREATE TABLE kine(id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT, value BLOB); CREATE INDEX names ON kine(name);`
	// Both the table and the index get overflow pages.
	insert = `INSERT INTO kine(name, value) SELECT printf('%.*c', value*12, 'n'), zeroblob(value*90) FROM generate_series(1, 30);`
)

// create returns the files that a power cut would leave after the statements.
func create(t *testing.T, statements string) (db, wal []byte) {
	systemtest.Needs(t, "sqlite3")
	path := filepath.Join(t.TempDir(), "state.db")
	out, err := exec.CommandContext(t.Context(), "sqlite3", path, ".dbconfig no_ckpt_on_close on", statements).CombinedOutput()
	require.NoError(t, err, "%s", out)
	db, err = os.ReadFile(path)
	require.NoError(t, err)
	wal, err = os.ReadFile(path + "-wal")
	require.NoError(t, err)
	return db, wal
}

func install(t *testing.T, db, wal []byte) string {
	path := filepath.Join(t.TempDir(), "state.db")
	require.NoError(t, os.WriteFile(path, db, 0o600))
	require.NoError(t, os.WriteFile(path+"-wal", wal, 0o600))
	return path
}

func TestCheck_FindsEveryWayToStartEmpty(t *testing.T) {
	db, wal := create(t, schema+insert)
	require.NoError(t, Check(install(t, db, wal)))
	require.ErrorIs(t, Check(install(t, nil, wal)), ErrEmpty)
	require.ErrorIs(t, Check(install(t, db, nil)), ErrEmpty, "nothing was checkpointed")
	wal[len(wal)/2] ^= 1
	require.ErrorIs(t, Check(install(t, db, wal)), ErrEmpty, "only the schema was committed before the damage")
}

func TestCheck_AgreesWithSQLiteOnZeroedPages(t *testing.T) {
	db, wal := create(t, schema+insert+"PRAGMA wal_checkpoint; UPDATE kine SET value = zeroblob(length(value)+3000) WHERE id = 9;")
	require.NoError(t, Check(install(t, db, wal)))
	require.ErrorIs(t, Check(install(t, db[:len(db)/2], wal)), ErrMalformed)
	for offset := testPageSize; offset < len(db); offset += testPageSize {
		damaged := slices.Clone(db)
		clear(damaged[offset : offset+testPageSize])
		path := install(t, damaged, wal)
		err := Check(path)
		verdict, _ := exec.CommandContext(t.Context(), "sqlite3", "-readonly", path, "PRAGMA quick_check").CombinedOutput()
		require.Equal(t, string(verdict) == "ok\n", err == nil, "offset %d: %s: %v", offset, verdict, err)
	}
}

func FuzzCheck(f *testing.F) {
	page := make([]byte, minPageSize)
	copy(page, magic+"\x02\x00")
	copy(page[headerSize:], "\x0d\x00\x00\x00\x01\x00\x00\x00\x00\x6e\x06\x01\x05\x0d\x0d\x0d\x01\x02")
	f.Add(page, make([]byte, walHeaderSize))
	f.Fuzz(func(t *testing.T, db, wal []byte) { _ = Check(install(t, db, wal)) })
}
