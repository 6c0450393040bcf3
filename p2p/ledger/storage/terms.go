package storage

import (
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

const (
	// TermKey is where Raft keeps its term, the one value whose loss it answers
	// with a panic.
	TermKey           = "CurrentTerm"
	termRetryInterval = time.Second
)

// TermStore is the Raft storage of terms and votes on a disk that may refuse
// to write. Raft v1.8.0 ends the whole process when a term cannot be saved, and with it
// a data path in user space; here it waits until the disk writes again. A voter
// that waits is as good as dead to the others, who go on without it.
type TermStore struct {
	raft.StableStore
	log  *slog.Logger
	done chan struct{}
	stop func()

	mu       sync.Mutex
	writeErr error
}

// NewTermStore returns the storage of terms and votes in inner. Stop it before Raft shuts down.
func NewTermStore(inner raft.StableStore, log *slog.Logger) *TermStore {
	s := &TermStore{StableStore: inner, log: log, done: make(chan struct{})}
	s.stop = sync.OnceFunc(func() { close(s.done) })
	return s
}

// SetUint64 implements raft.StableStore. After Stop a term that could not be
// saved is none the less reported as saved: nothing follows from it, since the
// vote that would is saved separately, and refused when that fails.
//
// A term that is on disk already is not written again: Raft does that at every
// start, which must work on a disk that cannot be written.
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

// Stop ends every wait. It may be called again.
func (s *TermStore) Stop() { s.stop() }

func (s *TermStore) recordErr(err error) {
	s.mu.Lock()
	first := s.writeErr == nil && err != nil
	if s.writeErr = err; err != nil {
		s.writeErr = fmt.Errorf("write Raft's term: %w", err)
	}
	s.mu.Unlock()
	if first {
		s.log.Error("this master takes no part in decisions until its disk can be written", "error", err)
	}
}

// Err says what keeps a term from being saved, nil if nothing does.
func (s *TermStore) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.writeErr
}
