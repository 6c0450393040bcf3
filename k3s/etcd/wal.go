// Package etcd reads the WAL and the database of a stopped etcd.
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
	"syscall"

	"go.etcd.io/etcd/client/pkg/v3/fileutil"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
)

// ErrRunning is returned when a running etcd has locked the WAL.
var ErrRunning = errors.New("etcd is running and its WAL is in use")

// ErrCorrupt is wrapped when etcd cannot start with what is on the disk.
var ErrCorrupt = errors.New("the datastore is corrupt")

// ErrTruncated is wrapped along with ErrCorrupt when the WAL lacks entries that the member has applied.
var ErrTruncated = errors.New("the etcd WAL is truncated")

// sectorSize is the unit that a disk writes atomically, in bytes.
const sectorSize = 512

// CommitAll marks every entry in the WAL of the etcd in dir as committed, and returns the number of entries that were
// not. It can be repeated after a power cut at any point.
//
// # Why a survivor commits its whole log
//
// The leader of two members acknowledges a write once it is on both disks. The follower learns of the commit slightly
// later. If the leader is lost in between, the follower has the write but not the commit index. `k3s server
// --cluster-reset` restarts etcd as a single member and drops uncommitted entries, which would lose an acknowledged
// write. So the survivor's whole log is marked as committed first.
//
// Some of these entries may never have been acknowledged. That is safe: their clients got no response and must assume
// that the write may have happened. A live leader commits such entries too.
//
// # Three or more members
//
// A member that lost quorum may lack writes that the others acknowledged, and those cannot be recovered. Its own
// entries may have been committed, so its whole log is kept too. The log may end with unacknowledged writes of a former
// leader that the others have since overwritten. Those writes reappear, and the entries that overwrote them are lost.
// Keeping fewer entries would be worse, because nothing on this disk distinguishes them from acknowledged writes. If
// several members survive, the one with the newest log has every acknowledged write that any of them has. That is
// Raft's election rule.
func CommitAll(dir string) (marked uint64, err error) {
	fail := func(err error) (uint64, error) {
		return 0, fmt.Errorf("mark all etcd WAL entries as committed: %w", err)
	}
	// The WAL's locks belong to the open file, and closing it releases them. A child process that is forked meanwhile
	// would keep them until its exec, and the next attempt to lock the WAL would fail.
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	files, err := walSegments(dir)
	if err != nil || len(files) == 0 {
		return fail(errors.Join(err, fmt.Errorf("no WAL in %s", dir)))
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

// walSegments returns the paths of the WAL segments, oldest first.
func walSegments(dir string) ([]string, error) {
	return filepath.Glob(filepath.Join(dir, "member/wal", strings.Repeat("?", 16)+"-"+strings.Repeat("?", 16)+".wal"))
}

// parseSegmentName returns a segment's sequence number and the index of its first entry.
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
