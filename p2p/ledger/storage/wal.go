package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"sync"
	"syscall"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/metadb"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/boltfile"
)

// walSegmentSize is what raft-wal preallocates per file. An entry is a few hundred bytes, so one segment holds more
// than TrailingLogs entries.
const walSegmentSize = 1 << 20

// walLog wraps raft-wal, which does not recover from a full disk by itself. Every write is synced.
type walLog struct {
	dir    string
	logger hclog.Logger

	mu     sync.RWMutex // write-locked while wal is replaced
	wal    *wal.WAL
	closed bool
}

// openWAL opens or creates the log in dir.
func openWAL(dir string, logger hclog.Logger) (*walLog, error) {
	// raft-wal v0.4.1 would crash on damaged metadata.
	err := boltfile.Walk(filepath.Join(dir, metadb.FileName), func([]string, []byte) {})
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	l := &walLog{dir: dir, logger: logger}
	if err := l.open(); err != nil {
		return nil, err
	}
	return l, nil
}

func (l *walLog) open() error {
	meta := &metadb.BoltMetaDB{}
	if err := unsealTail(l.dir, meta); err != nil {
		// The log is still readable, and StoreLogs retries.
		l.logger.Error("log is not writable", "error", err)
	}
	w, err := wal.Open(l.dir, wal.WithMetaStore(meta), wal.WithSegmentSize(walSegmentSize), wal.WithLogger(l.logger))
	if err != nil {
		return errors.Join(err, meta.Close()) // raft-wal v0.4.1 leaves it open and locked when it cannot open the log
	}
	l.wal = w
	return nil
}

// StoreLogs implements raft.LogStore.
func (l *walLog) StoreLogs(logs []*raft.Log) error {
	return l.mutate(func(w *wal.WAL) error { return w.StoreLogs(logs) })
}

// DeleteRange implements raft.LogStore.
func (l *walLog) DeleteRange(first, last uint64) error {
	return l.mutate(func(w *wal.WAL) error { return w.DeleteRange(first, last) })
}

// mutate runs fn, and reopens the log if it is stuck. raft-wal v0.4.1 tries only once to create the next segment. If
// the disk is full at that moment, it rejects all further entries.
func (l *walLog) mutate(fn func(*wal.WAL) error) error {
	l.mu.RLock()
	err := fn(l.wal)
	l.mu.RUnlock()
	stuck := []error{wal.ErrSealed, wal.ErrClosed, syscall.ENOSPC, fs.ErrExist}
	if !slices.ContainsFunc(stuck, func(target error) bool { return errors.Is(err, target) }) {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return err
	}
	var disk unix.Statfs_t
	if unix.Statfs(l.dir, &disk) == nil && int64(disk.Bfree)*disk.Bsize < 4*walSegmentSize {
		return fmt.Errorf("create Raft log segment: %w", syscall.ENOSPC)
	}
	if err := errors.Join(l.wal.Close(), l.open()); err != nil {
		return fmt.Errorf("reopen unwritable Raft log: %w", err)
	}
	l.logger.Info("log is writable again")
	return fn(l.wal)
}

// FirstIndex implements raft.LogStore.
func (l *walLog) FirstIndex() (uint64, error) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.wal.FirstIndex()
}

// LastIndex implements raft.LogStore.
func (l *walLog) LastIndex() (uint64, error) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.wal.LastIndex()
}

// GetLog implements raft.LogStore.
func (l *walLog) GetLog(index uint64, log *raft.Log) error {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.wal.GetLog(index, log)
}

// Set implements raft.StableStore.
func (l *walLog) Set(key, value []byte) error {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.wal.Set(key, value)
}

// Get implements raft.StableStore.
func (l *walLog) Get(key []byte) ([]byte, error) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.wal.Get(key)
}

// Close closes the log permanently.
func (l *walLog) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
	return l.wal.Close()
}
