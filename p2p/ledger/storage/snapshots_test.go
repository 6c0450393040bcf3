package storage

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/repair/repairtest"
	"github.com/muster-edge/muster/internal/systemtest"
)

func TestSnapshots_RemoveFailedSnapshotOnFullDisk(t *testing.T) {
	systemtest.Needs(t, "root")
	dir := t.TempDir()
	require.NoError(t, unix.Mount("tmpfs", dir, "tmpfs", 0, "size=2m"))
	t.Cleanup(func() { require.NoError(t, unix.Unmount(dir, 0)) })
	s := create(t, dir, pair.Servers)
	persist := func(index uint64, state []byte) error {
		sink, err := s.Create(1, index, 1, pair, 1, nil)
		require.NoError(t, err)
		_, err = sink.Write(state)
		return errors.Join(err, sink.Close())
	}
	require.NoError(t, persist(1, []byte("state")))
	before := repairtest.Capture(t, dir).Names()
	require.ErrorIs(t, persist(2, make([]byte, 2<<20)), unix.ENOSPC)
	require.NoError(t, persist(0, []byte("older")))
	require.Equal(t, before, repairtest.Capture(t, dir).Names())
	require.NoError(t, s.Close())

	require.NoError(t, os.WriteFile(filepath.Join(dir, Dir, "."+snapshotFile+".1"), nil, 0o600)) // a power cut
	s, err := open(dir)
	require.NoError(t, err)
	defer s.Close()
	require.Equal(t, before, repairtest.Capture(t, dir).Names())
	state, err := s.State()
	require.NoError(t, err)
	require.Equal(t, "state", string(state))
}

func FuzzDecodeSnapshot(f *testing.F) {
	f.Add([]byte("{\"Index\":1}\nstate"))
	f.Fuzz(func(t *testing.T, b []byte) {
		if _, state, err := decodeSnapshot(durable.AppendChecksum(bytes.Clone(b))); err == nil {
			require.True(t, bytes.HasSuffix(b, state))
		}
	})
}
