package voter

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"syscall"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/p2p/ledger/storage"
)

// disk is where a voter keeps its log, its votes and its snapshots.
type disk struct {
	log       *storage.Log
	snapshots raft.SnapshotStore
	begun     bool // Raft has its first configuration, or waits for the coordinator's
}

// openDisk refuses a disk that is empty though the voter is not fresh.
func openDisk(dir string, fresh bool, logger hclog.Logger) (_ *disk, err error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("open Raft storage: %w", err)
	}
	snaps, err := storage.OpenSnapshots(dir, logger)
	if err != nil {
		return nil, err
	}
	w, err := storage.OpenLog(dir, logger)
	if errors.Is(err, syscall.ENOSPC) {
		return nil, fmt.Errorf("open Raft log in %s: %w", dir, err)
	}
	if err != nil {
		return nil, &durable.CorruptError{File: dir, Reason: err.Error()}
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, w.Close())
		}
	}()
	has, err := raft.HasExistingState(w, w, snaps)
	if err == nil && has && fresh {
		has, err = finishedBootstrap(w, snaps)
	}
	if err != nil {
		return nil, &durable.CorruptError{File: dir, Reason: err.Error()}
	}
	term, err := w.GetUint64([]byte(storage.TermKey))
	if err != nil {
		return nil, &durable.CorruptError{File: dir, Reason: err.Error()}
	}
	// Snapshots alone say nothing: whoever had storage before had a term.
	if !fresh && (!has || term == 0) {
		return nil, &durable.CorruptError{File: dir, Reason: "this voter's log and votes are gone; wipe the whole state directory, and it joins again as a new node"}
	}
	return &disk{log: w, snapshots: snaps, begun: has}, nil
}

// Alone tells whether the voter that keeps its log in a ledger's directory is the only one of its site: then that log has
// all that was ever decided. Its errors are those of [Open].
func Alone(dir string, self raft.ServerID, t Timing, log *slog.Logger) (alone bool, err error) {
	logger := Logger(log)
	d, err := openDisk(filepath.Join(dir, Dir), false, logger)
	if err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, d.log.Close()) }()
	conf := t.raftConfig(self)
	conf.Logger, conf.NoSnapshotRestoreOnStart = logger, true
	_, nobody := raft.NewInmemTransport("")
	now, err := raft.GetConfiguration(conf, fsm{}, d.log, storage.NewTerms(d.log, log), d.snapshots, nobody)
	if err != nil {
		return false, fmt.Errorf("read who votes: %w", err)
	}
	return len(now.Servers) == 1 && now.Servers[0].ID == self, nil
}

// finishedBootstrap says whether a bootstrap that nobody knows to have finished
// did. raft.BootstrapCluster writes a term and then the configuration; after a
// power cut between the two it would refuse to go on ("has state"), and a voter
// without configuration never elects anybody. Nothing can have happened in that
// term, so it is taken back and everything is written again.
func finishedBootstrap(w *storage.Log, snaps raft.SnapshotStore) (bool, error) {
	last, err := w.LastIndex()
	if err != nil {
		return false, err
	}
	taken, err := snaps.List()
	if err != nil {
		return false, err
	}
	vote, err := w.GetUint64([]byte("LastVoteTerm")) // 0 if there is none
	if err != nil {
		return false, err
	}
	if last > 0 || len(taken) > 0 || vote > 0 {
		return true, nil
	}
	return false, w.SetUint64([]byte(storage.TermKey), 0)
}

// begin writes the first configuration. Without one the seat was taken later, and the coordinator gives it.
func (d *disk) begin(conf *raft.Config, trans raft.Transport, founding []raft.Server) error {
	if len(founding) == 0 {
		// The term tells from now on that there was a log here (history S5).
		if err := d.log.SetUint64([]byte(storage.TermKey), 1); err != nil {
			return fmt.Errorf("begin Raft storage: %w", err)
		}
		return nil
	}
	err := raft.BootstrapCluster(conf, d.log, d.log, d.snapshots, trans, raft.Configuration{Servers: founding})
	if err != nil && !errors.Is(err, raft.ErrCantBootstrap) {
		return fmt.Errorf("bootstrap Raft: %w", err)
	}
	return nil
}
