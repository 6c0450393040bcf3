package storage

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/systemtest"
)

// A voter truncates uncommitted entries when a new leader overwrites them. The remaining entries must be readable after
// a restart, because Raft reads the log at startup and panics on an error. raft-wal v0.4.0 lost them (raft-wal issue
// 31).
func TestLog_SurvivesRestartAfterTruncation(t *testing.T) {
	dir := t.TempDir()
	open := func() *walLog {
		l, err := openWAL(dir, hclog.NewNullLogger())
		require.NoError(t, err)
		return l
	}
	store := func(l *walLog, first, last, term uint64) {
		for i := first; i <= last; i++ {
			require.NoError(t, l.StoreLog(&raft.Log{Index: i, Term: term, Data: fmt.Appendf(nil, "%d of %d", i, term)}))
		}
	}
	check := func(l *walLog) {
		for i := uint64(1); i <= 9; i++ {
			var entry raft.Log
			require.NoError(t, l.GetLog(i, &entry), "entry %d", i)
			term := uint64(1)
			if i > 4 {
				term = 2
			}
			require.Equal(t, fmt.Sprintf("%d of %d", i, term), string(entry.Data))
		}
	}

	l := open()
	store(l, 1, 7, 1)
	require.NoError(t, l.DeleteRange(5, 7))
	store(l, 5, 9, 2)
	check(l)
	require.NoError(t, l.Close())
	for range 2 {
		l = open()
		check(l)
		require.NoError(t, l.Close())
	}

	// Truncate again, with no later write.
	l = open()
	store(l, 10, 10, 3)
	require.NoError(t, l.DeleteRange(10, 10))
	require.NoError(t, l.Close())
	l = open()
	check(l)
	last, err := l.LastIndex()
	require.NoError(t, err)
	require.Equal(t, uint64(9), last)
	require.NoError(t, l.Close())
}

// raft-wal needs disk space for a new segment when one is full, and does not retry.
func TestLog_RecoversFromFullDisk(t *testing.T) {
	systemtest.Needs(t, "root")
	dir := t.TempDir()
	require.NoError(t, unix.Mount("tmpfs", dir, "tmpfs", 0, "size=8m"))
	t.Cleanup(func() { require.NoError(t, unix.Unmount(dir, 0)) })
	l, err := openWAL(dir, hclog.NewNullLogger())
	require.NoError(t, err)
	full := filepath.Join(dir, "full")
	require.ErrorIs(t, os.WriteFile(full, bytes.Repeat([]byte{1}, 8<<20), 0o600), syscall.ENOSPC)

	last := uint64(0)
	entry := func(i uint64) *raft.Log { return &raft.Log{Index: i, Term: 1, Data: make([]byte, 100_000)} }
	for err = l.StoreLog(entry(1)); err == nil; err = l.StoreLog(entry(last + 1)) {
		last++
	}
	require.ErrorIs(t, err, syscall.ENOSPC)
	require.NoError(t, l.GetLog(last, new(raft.Log)), "the log is readable")

	require.NoError(t, os.Remove(full))
	for i := last + 1; i <= last+30; i++ {
		require.NoError(t, l.StoreLog(entry(i)))
	}
	for i := uint64(1); i <= last+30; i++ {
		require.NoError(t, l.GetLog(i, new(raft.Log)), "entry %d", i)
	}
	require.NoError(t, l.Close())
	require.ErrorIs(t, l.StoreLog(entry(last+31)), wal.ErrClosed)
}

func (l *walLog) StoreLog(entry *raft.Log) error { return l.StoreLogs([]*raft.Log{entry}) }
