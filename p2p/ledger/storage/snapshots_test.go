package storage

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/systemtest"
)

func TestSnapshots_RemoveFailedSnapshotOnFullDisk(t *testing.T) {
	systemtest.Needs(t, "root")
	dir := t.TempDir()
	require.NoError(t, unix.Mount("tmpfs", dir, "tmpfs", 0, "size=256k"))
	t.Cleanup(func() { require.NoError(t, unix.Unmount(dir, unix.MNT_DETACH)) }) // Raft's store has files open there
	s, err := OpenSnapshots(dir, hclog.NewNullLogger())
	require.NoError(t, err)
	kept := filepath.Join(dir, "snapshots")
	create := func() raft.SnapshotSink {
		sink, err := s.Create(1, 7, 1, raft.Configuration{}, 1, nil)
		require.NoError(t, err)
		return sink
	}
	left := func() []string {
		names, err := filepath.Glob(filepath.Join(kept, "*"))
		require.NoError(t, err)
		return names
	}
	persist := func(state []byte) error { // as a raft.FSMSnapshot does
		sink := create()
		if _, err := sink.Write(state); err != nil {
			return errors.Join(err, sink.Cancel())
		}
		return sink.Close()
	}
	for range 3 {
		require.Error(t, persist(make([]byte, 1<<20)))
		require.Empty(t, left())
	}
	require.NoError(t, persist([]byte("state")))
	require.Len(t, left(), 1)

	require.NoError(t, os.MkdirAll(filepath.Join(kept, "1-8-1"+tmpSuffix), 0o700)) // a power cut
	s, err = OpenSnapshots(dir, hclog.NewNullLogger())
	require.NoError(t, err)
	require.Len(t, left(), 1)
	found, err := s.List()
	require.NoError(t, err)
	require.Len(t, found, 1)
}
