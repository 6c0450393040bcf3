package storage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// snapshotStore wraps Raft's file snapshot store to remove failed snapshots. Raft v1.8.0 leaves them behind, so on a
// nearly full disk its retries would consume all free space.
type snapshotStore struct {
	*raft.FileSnapshotStore
	dir string
}

// retainSnapshots includes one spare, in case the newest is corrupt.
const retainSnapshots = 2

// OpenSnapshots opens the snapshot store in dir and removes incomplete snapshots.
func OpenSnapshots(dir string, logger hclog.Logger) (raft.SnapshotStore, error) {
	store, err := raft.NewFileSnapshotStoreWithLogger(dir, retainSnapshots, logger)
	if err != nil {
		return nil, fmt.Errorf("open Raft snapshots in %s: %w", dir, err)
	}
	s := snapshotStore{store, filepath.Join(dir, "snapshots")}
	partial, err := filepath.Glob(filepath.Join(s.dir, "*"+tmpSuffix))
	for _, path := range partial {
		err = errors.Join(err, os.RemoveAll(path))
	}
	if err != nil {
		return nil, fmt.Errorf("remove unfinished Raft snapshots: %w", err)
	}
	return s, nil
}

// tmpSuffix marks an incomplete snapshot.
const tmpSuffix = ".tmp"

// Create implements raft.SnapshotStore.
func (s snapshotStore) Create(
	version raft.SnapshotVersion, index, term uint64, c raft.Configuration, configIndex uint64, t raft.Transport,
) (raft.SnapshotSink, error) {
	sink, err := s.FileSnapshotStore.Create(version, index, term, c, configIndex, t)
	if err != nil {
		// The pattern is valid, so Glob cannot fail.
		partial, _ := filepath.Glob(filepath.Join(s.dir, fmt.Sprintf("%d-%d-*%s", term, index, tmpSuffix)))
		for _, path := range partial {
			err = errors.Join(err, os.RemoveAll(path))
		}
		return nil, err
	}
	return cleanupSink{sink, filepath.Join(s.dir, sink.ID()+tmpSuffix)}, nil
}

type cleanupSink struct {
	raft.SnapshotSink
	path string // temporary directory; gone once the snapshot is complete
}

func (s cleanupSink) Close() error  { return errors.Join(s.SnapshotSink.Close(), s.cleanup()) }
func (s cleanupSink) Cancel() error { return errors.Join(s.SnapshotSink.Cancel(), s.cleanup()) }

func (s cleanupSink) cleanup() error {
	// Raft's store may still have the file open, which would keep its space allocated.
	_ = os.Truncate(filepath.Join(s.path, "state.bin"), 0) // usually already gone
	return os.RemoveAll(s.path)
}
