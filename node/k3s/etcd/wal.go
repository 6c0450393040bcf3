// Package etcd reads what an etcd that does not run has left on the disk: its log and its database.
package etcd

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"go.etcd.io/etcd/client/pkg/v3/fileutil"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
)

// ErrRunning is returned when an etcd still writes the log.
var ErrRunning = errors.New("etcd runs, and writes its log")

// ErrCorrupt is wrapped when etcd cannot start with what is on the disk.
var ErrCorrupt = errors.New("the datastore is damaged")

// sectorSize is the unit that a disk writes atomically, in bytes.
const sectorSize = 512

// CommitAll marks every entry in the log of the etcd in dir as committed, and returns how many were not. It may be
// called again after a power cut at any moment.
//
// # Why a survivor commits all of its log
//
// The leader of two members answers its client when both disks have a write. The follower hears a moment later that
// the write counts. If the leader is lost in that moment, the follower has the write and does not know that it counts.
// `k3s server --cluster-reset` has etcd go on alone, and etcd then drops what its disk does not call committed: a write
// that a client was told of is gone. So the survivor's whole log is marked as committed first.
//
// Some of these entries may never have been acknowledged. That is harmless. Their clients got no answer, so they know
// that the write may have happened, and a leader that lives commits such entries, too.
//
// # Of three members or more
//
// A member that lost its majority may lack writes that the others acknowledged. Nothing here brings these back. What
// the member has may still count, so its whole log is kept as well. The log may end in writes of a former leader that
// the others have overruled since, and these writes come back. They were not acknowledged either, and what overruled
// them is lost. A choice of fewer entries would be worse: nothing on this disk tells such writes from those that were
// acknowledged. If several members are left, the one with the newest log has every acknowledged write that any of them
// has. That is Raft's own rule for who may be elected.
func CommitAll(dir string) (marked uint64, err error) {
	fail := func(err error) (uint64, error) { return 0, fmt.Errorf("commit all of etcd's log: %w", err) }
	files, err := walSegments(dir)
	if err != nil || len(files) == 0 {
		return fail(errors.Join(err, fmt.Errorf("there is none in %s", dir)))
	}
	sum, err := prepareAppend(files[len(files)-1])
	if err != nil {
		return fail(err)
	}
	if sum.last <= sum.state.Commit {
		return 0, nil
	}
	if err := appendState(dir, raftpb.HardState{Term: sum.state.Term, Vote: sum.state.Vote, Commit: sum.last}); err != nil {
		return fail(err)
	}
	return sum.last - sum.state.Commit, nil
}

// prepareAppend validates the newest segment, which starts with the state of all earlier ones. If it has uncommitted
// entries, a torn last record is removed. Package wal would panic on a malformed record and reject a torn one.
func prepareAppend(path string) (sum walSummary, err error) {
	file, err := fileutil.TryLockFile(path, os.O_RDWR, 0)
	if errors.Is(err, fileutil.ErrLocked) {
		return sum, ErrRunning
	}
	if err != nil {
		return sum, err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	if err := sum.readFile(file.File, true); err != nil || sum.last <= sum.state.Commit {
		return sum, err
	}
	return sum, file.Truncate(sum.end)
}

// appendState durably appends a hard state to the log.
func appendState(dir string, state raftpb.HardState) (err error) {
	// Starting beyond every entry opens only the newest segment, and keeps no entries in memory.
	w, err := wal.Open(zap.NewNop(), filepath.Join(dir, "member/wal"), walpb.Snapshot{Index: math.MaxUint64})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, w.Close()) }()
	if _, _, _, err := w.ReadAll(); err != nil && !errors.Is(err, wal.ErrSnapshotNotFound) {
		return err
	}
	if err := w.Save(state, nil); err != nil {
		return err
	}
	return w.Sync()
}

// walSummary summarizes the records read so far.
type walSummary struct {
	end int64  // offset after the last valid record of the current segment
	crc uint32 // of all records

	state     raftpb.HardState
	last      uint64 // index of the last entry
	snapshots []walpb.Snapshot
}

// walSegments returns the files of the log in the order in which etcd began them.
func walSegments(dir string) ([]string, error) {
	return filepath.Glob(filepath.Join(dir, "member/wal", strings.Repeat("?", 16)+"-"+strings.Repeat("?", 16)+".wal"))
}

// parseSegmentName are in the name of a file of the log: its place, and the index of its first entry.
func parseSegmentName(path string) (seq, index uint64, err error) {
	_, err = fmt.Sscanf(filepath.Base(path), "%16x-%16x.wal", &seq, &index)
	return seq, index, err
}

// readFile reads one segment. Only the newest may end in a torn record, which was never acknowledged.
func (sum *walSummary) readFile(file *os.File, newest bool) error {
	name := filepath.Base(file.Name())
	_, index, err := parseSegmentName(name)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	sum.last = max(index, 1) - 1

	err = sum.decode(file)
	if newest && errors.Is(err, io.ErrUnexpectedEOF) {
		if torn, err := isTorn(file, sum.end); torn || err != nil {
			return err
		}
	}
	if _, readFailed := errors.AsType[*fs.PathError](err); err == nil || readFailed {
		return err
	}
	return fmt.Errorf("%s: %w at byte %d: %w", name, ErrCorrupt, sum.end, err)
}

// decode applies the records of a segment, up to its end or the first invalid one.
func (sum *walSummary) decode(file *os.File) error {
	decoder := wal.NewDecoder(fileutil.NewFileReader(file))
	decoder.UpdateCRC(sum.crc)
	for {
		sum.end, sum.crc = decoder.LastOffset(), decoder.LastCRC()
		var record walpb.Record
		err := decoder.Decode(&record)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := sum.apply(&record); err != nil {
			return err
		}
		if record.Type == wal.CrcType {
			decoder.UpdateCRC(record.Crc)
		}
	}
}

func (sum *walSummary) apply(record *walpb.Record) error {
	switch record.Type {
	case wal.CrcType: // starts each segment, with the checksum of all earlier ones
		if sum.crc != 0 {
			return record.Validate(sum.crc)
		}
	case wal.EntryType:
		var entry raftpb.Entry
		if err := entry.Unmarshal(record.Data); err != nil {
			return err
		}
		sum.last = entry.Index
		if entry.Term > sum.state.Term { // the hard state of a new term is written after its entries
			sum.state.Term, sum.state.Vote = entry.Term, 0
		}
	case wal.StateType:
		sum.state.Reset()
		return sum.state.Unmarshal(record.Data)
	case wal.SnapshotType:
		var snapshot walpb.Snapshot
		if err := snapshot.Unmarshal(record.Data); err != nil {
			return err
		}
		sum.snapshots = append(sum.snapshots, snapshot)
	}
	return nil
}

// isTorn reports whether part of the record at offset never reached the disk: it extends past the end of the file, or
// one of its sectors is all zeros. The decoder returns io.ErrUnexpectedEOF for that, but also for a corrupt length
// inside a complete record, and truncating there would discard acknowledged writes.
func isTorn(file io.ReaderAt, offset int64) (bool, error) {
	var length [8]byte // the low 56 bits are the size; the record is padded to a multiple of 8
	_, err := file.ReadAt(length[:], offset)
	size := int64(binary.LittleEndian.Uint64(length[:]) & (1<<56 - 1))
	offset += int64(len(length))
	for end := offset + (size+7)&^7; err == nil && offset < end; {
		sector := make([]byte, min(end-offset, sectorSize-offset%sectorSize))
		if _, err = file.ReadAt(sector, offset); err == nil && slices.Max(sector) == 0 {
			return true, nil
		}
		offset += int64(len(sector))
	}
	if errors.Is(err, io.EOF) {
		return true, nil
	}
	return false, err
}
