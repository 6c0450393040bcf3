package storage

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
)

// snapshotFile holds the only snapshot: its metadata as a line of JSON, the state, and a checksum of both. Raft's own
// file store has no checksum for the metadata, which names the voters, and silently falls back to an older snapshot.
const snapshotFile = "raft.snapshot"

func (s *Store) snapshotPath() string { return filepath.Join(s.dir, snapshotFile) }

func newSnapshotMeta(index, term uint64, c raft.Configuration, configIndex uint64) raft.SnapshotMeta {
	return raft.SnapshotMeta{
		Version: raft.SnapshotVersionMax, ID: fmt.Sprintf("%d-%d", term, index), Index: index, Term: term,
		Configuration: c, ConfigurationIndex: configIndex,
	}
}

func encodeSnapshot(meta raft.SnapshotMeta, state []byte) ([]byte, error) {
	header, err := json.Marshal(meta)
	return durable.AppendChecksum(append(append(header, '\n'), state...)), err
}

func decodeSnapshot(b []byte) (meta raft.SnapshotMeta, state []byte, err error) {
	if b, err = durable.CutChecksum(b); err != nil {
		return meta, nil, err
	}
	header, state, _ := bytes.Cut(b, []byte("\n"))
	err = json.Unmarshal(header, &meta)
	return meta, state, err
}

func (s *Store) readSnapshot() (raft.SnapshotMeta, []byte, error) {
	b, err := os.ReadFile(s.snapshotPath())
	if err != nil {
		return raft.SnapshotMeta{}, nil, err
	}
	return decodeSnapshot(b)
}

func (s *Store) loadSnapshot() error {
	unfinished, _ := filepath.Glob(durable.TempPattern(s.snapshotPath())) // the pattern is valid
	for _, path := range unfinished {
		_ = os.Remove(path) // it only takes space
	}
	meta, _, err := s.readSnapshot()
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		s.snapshot.Store(&meta)
	}
	return durable.AsCorrupt(s.snapshotPath(), err)
}

func (s *Store) saveSnapshot(meta raft.SnapshotMeta, state []byte) error {
	meta.Size = int64(len(state))
	b, err := encodeSnapshot(meta, state)
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	extent := s.watermark.Get()
	if meta.Index < extent.Snapshot {
		return nil // the leader's snapshot and this voter's own have crossed
	}
	if err := durable.WriteFile(s.snapshotPath(), b, 0o600); err != nil {
		return err
	}
	s.snapshot.Store(&meta)
	extent.Snapshot = meta.Index
	if meta.Index >= extent.LastIndex {
		extent.Sole = isSole(extent.Server, meta.Configuration)
	}
	return s.watermark.Set(extent)
}

// State returns the content of the snapshot, or nil if there is none.
func (s *Store) State() ([]byte, error) {
	if s.snapshot.Load() == nil {
		return nil, nil
	}
	_, state, err := s.readSnapshot()
	return state, err
}

// List implements raft.SnapshotStore.
func (s *Store) List() ([]*raft.SnapshotMeta, error) {
	if meta := s.snapshot.Load(); meta != nil {
		return []*raft.SnapshotMeta{meta}, nil
	}
	return nil, nil
}

// Open implements raft.SnapshotStore. It returns the latest snapshot, which includes any that Raft can ask for.
func (s *Store) Open(string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, state, err := s.readSnapshot()
	if err != nil {
		return nil, nil, s.readFailed(s.snapshotPath(), err)
	}
	return &meta, io.NopCloser(bytes.NewReader(state)), nil
}

// Create implements raft.SnapshotStore.
func (s *Store) Create(
	_ raft.SnapshotVersion, index, term uint64, c raft.Configuration, configIndex uint64, _ raft.Transport,
) (raft.SnapshotSink, error) {
	return &snapshotSink{store: s, meta: newSnapshotMeta(index, term, c, configIndex)}, nil
}

// snapshotSink collects a snapshot in memory, where the whole ledger is anyway.
type snapshotSink struct {
	store *Store
	meta  raft.SnapshotMeta
	state []byte
	done  bool // Raft closes a sink that its FSM has closed already
}

func (s *snapshotSink) ID() string { return s.meta.ID }

func (s *snapshotSink) Write(b []byte) (int, error) {
	if len(s.state)+len(b) > decisions.MaxSnapshotSize {
		return 0, fmt.Errorf("the snapshot exceeds %d bytes", decisions.MaxSnapshotSize)
	}
	s.state = append(s.state, b...)
	return len(b), nil
}

func (s *snapshotSink) Cancel() error {
	s.done = true
	return nil
}

func (s *snapshotSink) Close() error {
	if s.done {
		return nil
	}
	s.done = true
	return s.store.saveSnapshot(s.meta, s.state)
}
