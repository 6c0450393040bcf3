// Package storage persists a Raft voter's log, votes and snapshot. It wraps raft-wal to handle full disks, I/O errors
// and power cuts. A voter that cannot write waits instead of crashing the process.
//
// Raft is safe only if no voter forgets an entry that it acknowledged, or a vote that it cast. raft-wal cannot ensure
// that: it takes a damaged end of the log for a torn write, and verifies no checksum before it. So every record here
// has a checksum, and a watermark outside the directory records the [Extent] of each write before Raft acknowledges
// it. [Open] verifies all records, and refuses storage that ends before its watermark. Alagappan et al. describe the
// problem in "Protocol-Aware Recovery for Consensus-Based Storage" (FAST 2018).
package storage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/muster-edge/muster/internal/durable"
)

const (
	// Dir is the subdirectory of the ledger's directory that holds the log, the votes and the snapshot.
	Dir = "raft"
	// watermarkFile is beside Dir, so that it also reveals when all of Dir is lost or reverted.
	watermarkFile = "raft.watermark"
)

// Extent describes what a voter has stored.
type Extent struct {
	Server raft.ServerID `json:"server"`
	// Votes counts the changes of the term and the vote. Term is the current term.
	Votes uint64 `json:"votes"`
	Term  uint64 `json:"term"`
	// Snapshot is the index of the snapshot, or 0.
	Snapshot uint64 `json:"snapshot"`
	// LastIndex and LastTerm identify the log's last entry. They are 0 if it has none.
	LastIndex uint64 `json:"last_index"`
	LastTerm  uint64 `json:"last_term"`
	// LastCommand is at least the index of the log's last command. Other entries do not change the ledger.
	LastCommand uint64 `json:"last_command"`
	// Sole is set only if Server is the only server of the latest configuration.
	Sole bool `json:"sole"`
}

// Index returns the highest index in the log or the snapshot.
func (e Extent) Index() uint64 { return max(e.LastIndex, e.Snapshot) }

// with returns the extent after an entry is appended.
func (e Extent) with(entry *raft.Log) Extent {
	e.LastIndex = entry.Index
	e.LastTerm = entry.Term
	if entry.Type == raft.LogCommand {
		e.LastCommand = entry.Index
	}
	if entry.Type == raft.LogConfiguration && entry.Index > e.Snapshot {
		e.Sole = isSole(e.Server, raft.DecodeConfiguration(entry.Data))
	}
	return e
}

func isSole(self raft.ServerID, c raft.Configuration) bool {
	return len(c.Servers) == 1 && c.Servers[0].ID == self
}

// Store implements raft.LogStore, raft.StableStore and raft.SnapshotStore. It is safe for concurrent use.
type Store struct {
	dir      string // of the log
	log      *walLog
	votes    atomic.Pointer[votes]
	snapshot atomic.Pointer[raft.SnapshotMeta] // nil if there is none
	readErr  atomic.Pointer[error]

	mu        sync.Mutex // held from a write until the watermark has it
	watermark *durable.Watermark[Extent]
}

func newStore(dir string) *Store {
	return &Store{dir: filepath.Join(dir, Dir), watermark: durable.NewWatermark[Extent](filepath.Join(dir, watermarkFile))}
}

// Remove deletes the storage in the ledger's directory dir.
func Remove(dir string) error {
	return errors.Join(os.RemoveAll(filepath.Join(dir, Dir)), os.RemoveAll(filepath.Join(dir, watermarkFile)))
}

// Origin is what new storage starts with. With the zero value, the voter gets everything from the leader.
type Origin struct {
	// Servers is the first configuration.
	Servers []raft.Server
	// State is the snapshot of a ledger that already exists, or nil. The log then continues after Index, in Term.
	State       []byte
	Index, Term uint64
}

// Create replaces the storage in the ledger's directory dir. It is not atomic, so the server must not run before the
// caller has recorded that Create succeeded.
func Create(dir string, self raft.ServerID, from Origin, logger hclog.Logger) (err error) {
	s := newStore(dir)
	if err := errors.Join(Remove(dir), os.MkdirAll(s.dir, 0o700)); err != nil {
		return fmt.Errorf("create Raft storage: %w", err)
	}
	if s.log, err = openWAL(s.dir, logger); err != nil {
		return fmt.Errorf("create Raft log in %s: %w", s.dir, err)
	}
	if err := errors.Join(s.initialise(self, from), s.Close()); err != nil {
		return fmt.Errorf("create Raft storage: %w", err)
	}
	return nil
}

// initialise writes what raft.BootstrapCluster would, or raft.RecoverCluster if there is a state.
func (s *Store) initialise(self raft.ServerID, from Origin) error {
	config := raft.Configuration{Servers: from.Servers}
	term := max(1, from.Term)
	s.votes.Store(&votes{Server: self})
	if err := s.watermark.Set(Extent{Server: self}); err != nil {
		return err
	}
	if err := s.SetUint64([]byte(TermKey), term); err != nil {
		return err
	}
	switch {
	case from.State != nil:
		return s.saveSnapshot(newSnapshotMeta(from.Index, term, config, from.Index), from.State)
	case len(from.Servers) > 0:
		return s.StoreLog(&raft.Log{Index: 1, Term: term, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(config)})
	}
	return nil
}

// Extent returns what the store holds.
func (s *Store) Extent() Extent {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.watermark.Get()
}

// Err returns the damage that a read has found since [Open], if any.
func (s *Store) Err() error {
	if err := s.readErr.Load(); err != nil {
		return fmt.Errorf("%w; a reboot repairs it", *err)
	}
	return nil
}

// readFailed returns a failure to read path, and remembers it if it is damage.
func (s *Store) readFailed(path string, err error) error {
	if err = durable.AsCorrupt(path, err); durable.IsCorrupt(err) {
		s.readErr.Store(&err)
	}
	return err
}

// Close closes the store permanently.
func (s *Store) Close() error { return s.log.Close() }
