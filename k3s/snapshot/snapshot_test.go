package snapshot

import (
	"crypto/sha256"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/upstream"
)

// newTestStore returns a store on a machine with these datastore files.
func newTestStore(t *testing.T, files map[string]string) Store {
	s := Store{Root: t.TempDir()}
	for name, text := range files {
		path := filepath.Join(s.Root+upstream.DatabaseDir, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	}
	return s
}

// etcdPage pads text to a valid size for an etcd database.
func etcdPage(text string) string { return text + string(make([]byte, 4096-len(text))) }

func TestSaveOffline_WritesEtcdSnapshotFormat(t *testing.T) {
	s := newTestStore(t, map[string]string{"etcd/member/snap/db": etcdPage("pods")})
	snap, err := s.SaveOffline(Snapshot{K3s: "v1.36.3+k3s1", Reason: "before K3s v1.37.0+k3s1"})
	require.NoError(t, err)
	path, err := s.EtcdFile(snap)
	require.NoError(t, err)
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	sum := sha256.Sum256([]byte(etcdPage("pods")))
	require.Equal(t, etcdPage("pods")+string(sum[:]), string(text))

	all, err := s.List()
	require.NoError(t, err)
	require.Equal(t, []Snapshot{snap}, all)
	require.Equal(t, Etcd, snap.Kind)
	require.Equal(t, int64(len(text)), snap.Size)
}

func TestRestoreSQLite_RestoresDatabaseAndWAL(t *testing.T) {
	s := newTestStore(t, map[string]string{"state.db": "old", "state.db-wal": "and more", "state.db-shm": "index"})
	snap, err := s.SaveOffline(Snapshot{Reason: "asked"})
	require.NoError(t, err)
	require.Equal(t, SQLite, snap.Kind)
	for name, text := range map[string]string{"state.db": "new", "state.db-wal": "newer"} {
		require.NoError(t, os.WriteFile(filepath.Join(s.Root+upstream.DatabaseDir, name), []byte(text), 0o600))
	}
	for range 2 { // repeated, as after a power cut
		require.NoError(t, s.RestoreSQLite(snap))
		left, err := os.ReadDir(s.Root + upstream.DatabaseDir)
		require.NoError(t, err)
		require.Len(t, left, 2, "the index belongs to the database that went")
		for name, want := range map[string]string{"state.db": "old", "state.db-wal": "and more"} {
			text, err := os.ReadFile(filepath.Join(s.Root+upstream.DatabaseDir, name))
			require.NoError(t, err)
			require.Equal(t, want, string(text))
		}
	}
}

func TestSaveOffline_IsAsRecentAsTheWAL(t *testing.T) {
	s := newTestStore(t, map[string]string{"state.db": "old pods", "state.db-wal": "new pods"})
	committed := time.Date(2026, 1, 2, 0, 0, 0, 0, time.UTC)
	checkpointed := committed.Add(-time.Hour)
	require.NoError(t, os.Chtimes(s.Root+upstream.SQLite, checkpointed, checkpointed))
	require.NoError(t, os.Chtimes(s.Root+upstream.SQLiteWAL, committed, committed))
	snap, err := s.SaveOffline(Snapshot{})
	require.NoError(t, err)
	require.Equal(t, committed, snap.Taken)
}

func TestSaveOffline_PrefersSQLiteDuringMigration(t *testing.T) {
	s := newTestStore(t, map[string]string{"state.db": "all pods", "etcd/member/snap/db": etcdPage("some pods")})
	snap, err := s.SaveOffline(Snapshot{})
	require.NoError(t, err)
	require.Equal(t, SQLite, snap.Kind)
}

func TestStore_RefusesToRestoreOtherDatastoreKind(t *testing.T) {
	s := newTestStore(t, map[string]string{"state.db": "old"})
	snap, err := s.SaveOffline(Snapshot{})
	require.NoError(t, err)
	_, err = s.EtcdFile(snap)
	require.Error(t, err)
	etcd := newTestStore(t, map[string]string{"etcd/member/snap/db": etcdPage("x")})
	require.ErrorContains(t, etcd.RestoreSQLite(snap), "sqlite")
}

func TestSaveOffline_FailsWithoutDatastore(t *testing.T) {
	_, err := newTestStore(t, nil).SaveOffline(Snapshot{})
	require.ErrorIs(t, err, ErrNotFound)
}

func TestPrune_KeepsPinnedAndJustTakenSnapshots(t *testing.T) {
	s := newTestStore(t, map[string]string{"state.db": "data"})
	take := func(changed int64, keep bool) Snapshot {
		at := time.Unix(changed, 0)
		require.NoError(t, os.Chtimes(filepath.Join(s.Root+upstream.DatabaseDir, "state.db"), at, at))
		snap, err := s.SaveOffline(Snapshot{Pinned: keep})
		require.NoError(t, err)
		return snap
	}
	var candidates []Snapshot
	for i := range 6 {
		candidates = append(candidates, take(int64(1e9+i), i == 0))
	}
	all, err := s.List()
	require.NoError(t, err)
	require.Equal(t, []Snapshot{candidates[5], candidates[4], candidates[3], candidates[0]}, all)

	old := take(1, false)
	_, err = s.Find(old.Name)
	require.NoError(t, err, "its data is old, and it was just taken")
}

func TestSave_DiscardsIncompleteSnapshot(t *testing.T) {
	s := newTestStore(t, map[string]string{"etcd/member/snap/db": etcdPage("x")})
	broken := errors.New("the connection broke")
	_, err := s.Save(t.Context(), Snapshot{}, func(w io.Writer) error {
		_, _ = w.Write([]byte("half"))
		return broken
	})
	require.ErrorIs(t, err, broken)
	_, err = s.Save(t.Context(), Snapshot{}, func(w io.Writer) error { _, err := w.Write([]byte(etcdPage("x"))); return err })
	require.ErrorContains(t, err, "not an etcd snapshot")
	left, err := os.ReadDir(s.Root + Dir)
	require.NoError(t, err)
	require.Empty(t, left)

	require.NoError(t, os.MkdirAll(filepath.Join(s.Root+Dir, partialPrefix+"1"), 0o700), "a power cut")
	snap, err := s.SaveOffline(Snapshot{})
	require.NoError(t, err)
	left, err = os.ReadDir(s.Root + Dir)
	require.NoError(t, err)
	require.Len(t, left, 1)
	require.NoError(t, s.Remove(snap.Name))
	require.ErrorIs(t, s.Remove(snap.Name), ErrNotFound)
	require.ErrorIs(t, s.Remove("../snapshots"), ErrNotFound)
}

func TestImport_RejectsCorruptSnapshot(t *testing.T) {
	s := newTestStore(t, map[string]string{"etcd/member/snap/db": etcdPage("pods")})
	snap, err := s.SaveOffline(Snapshot{})
	require.NoError(t, err)
	path, err := s.EtcdFile(snap)
	require.NoError(t, err)
	imported, err := s.Import(path, Snapshot{Reason: "from " + path, Pinned: true})
	require.NoError(t, err)
	require.NotEqual(t, snap.Name, imported.Name)

	text, err := os.ReadFile(path)
	require.NoError(t, err)
	text[0]++
	require.NoError(t, os.WriteFile(path, text, 0o600))
	_, err = s.Import(path, Snapshot{})
	require.ErrorContains(t, err, "checksum")
	_, err = s.EtcdFile(snap)
	require.ErrorContains(t, err, "checksum")
}

func TestNewest_SkipsCorruptSnapshots(t *testing.T) {
	s := newTestStore(t, map[string]string{"etcd/member/snap/db": etcdPage("pods")})
	_, _, err := s.Newest()
	require.ErrorIs(t, err, ErrNotFound)
	snap, err := s.SaveOffline(Snapshot{})
	require.NoError(t, err)
	_, err = s.Save(t.Context(), Snapshot{Taken: snap.Taken.Add(time.Hour), Corrupt: true}, func(w io.Writer) error {
		sum := sha256.Sum256([]byte(etcdPage("pods")))
		_, err := io.WriteString(w, etcdPage("pods")+string(sum[:]))
		return err
	})
	require.NoError(t, err)
	name, taken, err := s.Newest()
	require.NoError(t, err)
	require.Equal(t, snap.Name, name)
	require.Equal(t, snap.Taken, taken)

	candidates := filepath.Join(s.Root+upstream.DatabaseDir, "snapshots/etcd-snapshot-n1-1766200000")
	require.NoError(t, os.MkdirAll(filepath.Dir(candidates), 0o700))
	require.NoError(t, os.WriteFile(candidates, nil, 0o600))
	require.NoError(t, os.Chtimes(candidates, time.Time{}, snap.Taken.Add(time.Minute)))
	name, _, err = s.Newest()
	require.NoError(t, err)
	require.Equal(t, candidates, s.Root+name)
}
