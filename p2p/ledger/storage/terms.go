package storage

import (
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

const (
	// TermKey is the key of Raft's current term, the only value whose write error makes Raft panic.
	TermKey           = "CurrentTerm"
	termRetryInterval = time.Second
)

// TermStore is a raft.StableStore that tolerates write errors. Raft v1.7.3 panics if it cannot save a term, which would
// also take down the user-space data path. TermStore blocks until the disk recovers instead. Meanwhile the other voters
// see this one as failed and continue without it.
type TermStore struct {
	raft.StableStore
	log  *slog.Logger
	done chan struct{}
	stop func()

	mu       sync.Mutex
	writeErr error
}

// NewTermStore wraps inner. Call Stop before Raft shuts down.
func NewTermStore(inner raft.StableStore, log *slog.Logger) *TermStore {
	s := &TermStore{StableStore: inner, log: log, done: make(chan struct{})}
	s.stop = sync.OnceFunc(func() { close(s.done) })
	return s
}

// SetUint64 implements raft.StableStore. After Stop, it reports success for a term that could not be saved. That is
// safe, because a vote is saved separately and is refused if that write fails.
//
// An unchanged term is not rewritten. Raft sets it on every start, which must work on an unwritable disk.
func (s *TermStore) SetUint64(key []byte, value uint64) error {
	if saved, err := s.GetUint64(key); string(key) == TermKey && err == nil && saved == value {
		return nil
	}
	for {
		err := s.StableStore.SetUint64(key, value)
		if string(key) != TermKey {
			return err
		}
		s.recordErr(err)
		if err == nil {
			return nil
		}
		select {
		case <-time.After(termRetryInterval):
		case <-s.done:
			return nil
		}
	}
}

// Stop unblocks all pending writes. It is idempotent.
func (s *TermStore) Stop() { s.stop() }

func (s *TermStore) recordErr(err error) {
	s.mu.Lock()
	first := s.writeErr == nil && err != nil
	if s.writeErr = err; err != nil {
		s.writeErr = fmt.Errorf("write Raft term: %w", err)
	}
	s.mu.Unlock()
	if first {
		s.log.Error("failed to write Raft term, not voting until the disk is writable", "error", err)
	}
}

// Err returns the error that prevents the term from being saved, if any.
func (s *TermStore) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.writeErr
}
