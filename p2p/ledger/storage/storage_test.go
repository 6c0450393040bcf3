package storage

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/repair/repairtest"
)

const self raft.ServerID = "self"

var pair = raft.Configuration{Servers: []raft.Server{{ID: self}, {ID: "other"}}}

func open(dir string) (*Store, error) { return Open(dir, self, 0, hclog.NewNullLogger()) }

func create(t require.TestingT, dir string, servers []raft.Server) *Store {
	require.NoError(t, Create(dir, self, Origin{Servers: servers}, hclog.NewNullLogger()))
	s, err := open(dir)
	require.NoError(t, err)
	return s
}

// contents describes everything that Raft relies on.
func contents(t require.TestingT, s *Store) []string {
	state, err := s.State()
	require.NoError(t, err)
	all := []string{fmt.Sprint(s.votes.Load(), s.snapshot.Load(), string(state))}
	for entry, err := range s.Entries() {
		require.NoError(t, err)
		if entry.Index > s.Extent().Snapshot {
			all = append(all, fmt.Sprint(entry.Index, entry.Term, entry.Type, sha256.Sum256(entry.Data)))
		}
	}
	return all
}

// write makes one of the changes that Raft makes.
func write(t *rapid.T, s *Store) {
	e := s.Extent()
	first, err := s.FirstIndex()
	require.NoError(t, err)
	switch rapid.SampledFrom([]string{"append", "append", "vote", "truncate", "compact", "install"}).Draw(t, "write") {
	case "append":
		size := rapid.SampledFrom([]int{9, 9, 9, 9, walSegmentSize / 2}).Draw(t, "size")
		for i := range uint64(2) {
			data := fmt.Append(make([]byte, size), "command")
			require.NoError(t, s.StoreLog(&raft.Log{Index: e.Index() + 1 + i, Term: e.Term, Data: data}))
		}
	case "vote":
		require.NoError(t, s.Set([]byte("LastVoteCand"), fmt.Append(nil, e.Votes)))
	case "truncate":
		require.NoError(t, s.SetUint64([]byte(TermKey), e.Term+1))
		require.NoError(t, s.DeleteRange(max(e.Snapshot+1, e.LastIndex), e.LastIndex))
	case "compact":
		if e.LastIndex > e.Snapshot {
			require.NoError(t, s.saveSnapshot(newSnapshotMeta(e.LastIndex, e.Term, pair, 1), []byte("own")))
			require.NoError(t, s.DeleteRange(first, e.LastIndex-1))
		}
	case "install":
		require.NoError(t, s.saveSnapshot(newSnapshotMeta(e.Index()+5, e.Term, pair, 1), []byte("leader's")))
		if first > 0 {
			require.NoError(t, s.DeleteRange(first, e.LastIndex))
		}
	}
}

func TestOpen_ReturnsEverythingOrReportsLoss(t *testing.T) {
	repairtest.SkipSyncs(t)
	dir := t.TempDir()
	rapid.Check(t, func(t *rapid.T) {
		s := create(t, dir, pair.Servers)
		var images [2]repairtest.Image
		var want []string
		for i := range images {
			for range rapid.IntRange(1, 4).Draw(t, "writes") {
				write(t, s)
			}
			want = contents(t, s)
			require.NoError(t, s.Close())
			var err error
			s, err = open(dir)
			require.NoError(t, err, "nothing is damaged")
			require.Equal(t, want, contents(t, s))
			images[i] = repairtest.Capture(t, dir)
		}
		index := s.Extent().Index()
		require.NoError(t, s.Close())

		name := rapid.SampledFrom(images[1].Names()).Draw(t, "file")
		at := float64(rapid.Uint64().Draw(t, "at")*7919%1000) / 1000 // rapid prefers small numbers
		rapid.SampledFrom(repairtest.Faults).Draw(t, "fault").Apply(t, dir, name, at, images[0])
		s, err := open(dir)
		if err == nil {
			defer s.Close()
			require.Equal(t, want, contents(t, s))
			require.NoError(t, s.StoreLog(&raft.Log{Index: index + 1}))
			require.NoError(t, s.GetLog(index+1, new(raft.Log)))
			return
		}
		var lost *LostError
		require.ErrorAs(t, err, &lost)
		if name != watermarkFile {
			require.Equal(t, index, lost.Extent.Index())
		}
	})
}

func TestOpen_CompletesWriteThatDidNotReachWatermark(t *testing.T) {
	dir := t.TempDir()
	s := create(t, dir, pair.Servers)
	before := repairtest.Capture(t, dir)
	require.NoError(t, s.StoreLog(&raft.Log{Index: 2, Term: 1}))
	require.NoError(t, s.SetUint64([]byte(TermKey), 2))
	want := s.Extent()
	require.NoError(t, s.Close())
	repairtest.Reverted.Apply(t, dir, watermarkFile, 0, before)
	s, err := open(dir)
	require.NoError(t, err)
	require.Equal(t, want, s.Extent())
	require.NoError(t, s.Close())
}

func TestOpen_DeletesLogThatSnapshotHasReplaced(t *testing.T) {
	dir := t.TempDir()
	s := create(t, dir, pair.Servers)
	require.NoError(t, s.saveSnapshot(newSnapshotMeta(9, 1, pair, 1), []byte("state")))
	require.NoError(t, s.Close())
	s, err := open(dir)
	require.NoError(t, err)
	require.NoError(t, s.StoreLog(&raft.Log{Index: 10, Term: 1}))
	require.NoError(t, s.Close())
}

func TestOpen_RefusesStorageOfAnotherServer(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, create(t, dir, pair.Servers).Close())
	_, err := Open(dir, "other", 0, hclog.NewNullLogger())
	require.ErrorAs(t, err, new(*LostError))
}

func TestOpen_RefusesSoleVoterThatLacksCommittedEntry(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, create(t, dir, pair.Servers[:1]).Close())
	_, err := Open(dir, self, 2, hclog.NewNullLogger())
	require.ErrorAs(t, err, new(*LostError))
}

func TestStore_ReportsEntryThatIsDamagedWhileOpen(t *testing.T) {
	dir := t.TempDir()
	s := create(t, dir, pair.Servers)
	defer s.Close()
	require.NoError(t, s.StoreLog(&raft.Log{Index: 2, Term: 1, Data: []byte("old5.test")}))
	for name, content := range repairtest.Capture(t, dir) {
		if filepath.Ext(name) == ".wal" {
			require.NoError(t, os.WriteFile(filepath.Join(dir, name), bytes.ReplaceAll(content, []byte("old5"), []byte("ole5")), 0o600))
		}
	}
	require.True(t, durable.IsCorrupt(s.GetLog(2, new(raft.Log))))
	require.Error(t, s.Err())
}
