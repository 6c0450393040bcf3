package storage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/metadb"

	"github.com/muster-edge/muster/internal/durable"
)

// LostError means that storage lacks something that its server has acknowledged, or cannot prove otherwise. That
// server must never run again.
type LostError struct {
	// Cause wraps a *durable.CorruptError.
	Cause error
	// Extent is what the storage held. It is zero if neither the watermark nor the log has survived.
	Extent Extent
	// Damaged is the watermark's file if only that is lost, and otherwise the log's directory. The other one is the
	// source of Extent.
	Damaged string
}

func (e *LostError) Error() string { return e.Cause.Error() }
func (e *LostError) Unwrap() error { return e.Cause }

// Open verifies and opens the storage of the server self, in the ledger's directory dir. committed is an index that is
// known to be committed. Open returns a [*LostError] for storage that is damaged, missing or reverted.
func Open(dir string, self raft.ServerID, committed uint64, logger hclog.Logger) (_ *Store, err error) {
	s := newStore(dir)
	defer func() {
		if err != nil && s.log != nil {
			err = errors.Join(err, s.Close())
		}
	}()
	promised, watermarkErr := s.loadWatermark(self)
	watermarkErr = durable.AsCorrupt(filepath.Join(dir, watermarkFile), watermarkErr)
	if watermarkErr != nil && !durable.IsCorrupt(watermarkErr) {
		return nil, fmt.Errorf("open Raft storage: %w", watermarkErr)
	}
	found, err := s.load(self, logger)
	if err == nil {
		err = s.checkComplete(found, promised, committed)
	}
	switch err = durable.AsCorrupt(s.dir, err); {
	case durable.IsCorrupt(err):
		if found.Votes > promised.Votes { // the watermark is outdated, so there may be more voters now
			promised.Sole = promised.Sole && found.Sole
		}
		return nil, &LostError{Cause: err, Extent: promised, Damaged: s.dir}
	case err != nil:
		return nil, fmt.Errorf("open Raft log in %s: %w", s.dir, err)
	case watermarkErr != nil:
		return nil, &LostError{Cause: watermarkErr, Extent: found, Damaged: filepath.Join(dir, watermarkFile)}
	}
	found.LastCommand = max(found.LastCommand, promised.LastCommand) // it may have been compacted
	if found != promised {
		if err := s.adopt(found); err != nil {
			return nil, fmt.Errorf("open Raft storage: %w", err)
		}
	}
	// A crash can follow the leader's snapshot before Raft deletes the older log, which would refuse the next entry.
	if 0 < found.LastIndex && found.LastIndex < found.Snapshot {
		if err := s.DeleteRange(1, found.LastIndex); err != nil {
			return nil, fmt.Errorf("open Raft storage: %w", err)
		}
	}
	return s, nil
}

func (s *Store) loadWatermark(self raft.ServerID) (Extent, error) {
	if err := s.watermark.Load(); err != nil {
		return Extent{}, err
	}
	if s.watermark.Get().Server != self {
		return Extent{}, errors.New("it belongs to an earlier log")
	}
	return s.watermark.Get(), nil
}

// load opens the files, verifies every record, and returns their extent.
func (s *Store) load(self raft.ServerID, logger hclog.Logger) (found Extent, err error) {
	defer func() {
		if fault := recover(); fault != nil { // raft-wal v0.4.1 trusts the lengths that it decodes
			err = fmt.Errorf("%v", fault)
		}
	}()
	// Without this file, raft-wal would start a new log and delete the segments.
	if _, err := os.Stat(filepath.Join(s.dir, metadb.FileName)); err != nil {
		return Extent{}, err
	}
	if s.log, err = openWAL(s.dir, logger); err != nil {
		return Extent{}, err
	}
	if err := errors.Join(s.loadVotes(self), s.loadSnapshot()); err != nil {
		return Extent{}, err
	}
	v := s.votes.Load()
	found = Extent{Server: self, Votes: v.Changes, Term: v.number(TermKey)}
	if meta := s.snapshot.Load(); meta != nil {
		found.Snapshot = meta.Index
		found.Sole = isSole(self, meta.Configuration)
	}
	for entry, err := range s.Entries() {
		if err != nil {
			return Extent{}, err
		}
		if next := found.Index() + 1; entry.Index > next {
			return Extent{}, fmt.Errorf("entries %d to %d are missing", next, entry.Index-1)
		}
		found = found.with(entry)
	}
	return found, nil
}

// checkComplete returns an error if the files hold less than the watermark has promised.
func (s *Store) checkComplete(found, promised Extent, committed uint64) error {
	switch {
	case found.Votes < promised.Votes:
		return errors.New("the latest term or vote is missing")
	case found.Snapshot < promised.Snapshot:
		return fmt.Errorf("the snapshot at index %d is missing", promised.Snapshot)
	case found.LastIndex < promised.LastIndex: // even if the snapshot has the rest, raft-wal could not append to it
		return fmt.Errorf("the log ends at index %d, but had reached %d", found.LastIndex, promised.LastIndex)
	case found.Sole && found.Index() < committed: // one of several voters can learn of a commit before it has the entry
		return fmt.Errorf("the log ends at index %d, but %d is committed", found.Index(), committed)
	case promised.LastIndex <= found.Snapshot:
		return nil
	}
	// Two logs that agree on an entry's term agree on all earlier entries.
	var entry raft.Log
	if err := s.GetLog(promised.LastIndex, &entry); err != nil {
		return err
	}
	if entry.Term != promised.LastTerm {
		return fmt.Errorf("entry %d is of term %d, but was of term %d", entry.Index, entry.Term, promised.LastTerm)
	}
	return nil
}

// adopt completes a write that a crash interrupted, because Raft acknowledges what it finds without writing it again.
func (s *Store) adopt(found Extent) error {
	files, err := os.ReadDir(s.dir)
	for _, f := range files {
		err = errors.Join(err, durable.Sync(filepath.Join(s.dir, f.Name())))
	}
	if err := errors.Join(err, durable.Sync(s.dir)); err != nil {
		return err
	}
	return s.watermark.Set(found)
}
