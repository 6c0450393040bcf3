package storage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// snapshotStore is Raft's own store without what that (v1.8.0) leaves of a snapshot that failed: on a full disk it would
// take all room that there is, again and again, and give none back.
type snapshotStore struct {
	*raft.FileSnapshotStore
	dir string
}

// retainSnapshots is one more than is needed, in case the newest is damaged.
const retainSnapshots = 2

// OpenSnapshots opens the snapshots in dir, and removes those that are not whole.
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

// tmpSuffix ends the name of a snapshot until it is whole.
const tmpSuffix = ".tmp"

// Create implements raft.SnapshotStore.
func (s snapshotStore) Create(
	version raft.SnapshotVersion, index, term uint64, c raft.Configuration, configIndex uint64, t raft.Transport,
) (raft.SnapshotSink, error) {
	sink, err := s.FileSnapshotStore.Create(version, index, term, c, configIndex, t)
	if err != nil {
		// the pattern is right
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
	path string // nothing is there any more when it became a snapshot
}

func (s cleanupSink) Close() error  { return errors.Join(s.SnapshotSink.Close(), s.cleanup()) }
func (s cleanupSink) Cancel() error { return errors.Join(s.SnapshotSink.Cancel(), s.cleanup()) }

func (s cleanupSink) cleanup() error {
	// Raft's store may have the file open still, which keeps the room taken.
	_ = os.Truncate(filepath.Join(s.path, "state.bin"), 0) // it is gone, as a rule
	return os.RemoveAll(s.path)
}
