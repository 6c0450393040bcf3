package storage

import (
	"bytes"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
)

// unsealTail gives the log a last segment that takes entries. raft-wal ends a full
// segment with an index, and then notes in the meta data that it is full and which one
// is next. After a power cut in the middle of the first, or between the two, it opens
// the full segment as the last one and refuses every entry, at every start (v0.4.1,
// ErrSealed). Nobody knows whether that index is whole, so the entries are copied to a
// segment without one.
//
// Nothing has happened until the meta data names the copy, in one step. raft-wal
// removes the segment that they do not name.
func unsealTail(dir string, meta types.MetaStore) (err error) {
	state, err := meta.Load(dir)
	if err != nil || len(state.Segments) == 0 {
		return nil // wal.Open meets the same error, and says so
	}
	tail := &state.Segments[len(state.Segments)-1]
	files := segment.NewFiler(dir, fs.New())
	full, err := files.RecoverTail(*tail)
	if err != nil {
		return nil // not begun yet, or again what wal.Open says
	}
	defer func() { err = errors.Join(err, full.Close()) }()
	if sealed, _, err := full.Sealed(); err != nil || !sealed {
		return err
	}

	next := *tail
	next.ID, next.BaseIndex, next.CreateTime = state.NextSegmentID, tail.MinIndex, time.Now()
	next.SizeLimit = walSegmentSize // beyond what is copied, or the copy would be full too
	var entries []types.LogEntry
	for i := tail.MinIndex; i <= full.LastIndex(); i++ {
		b, err := full.GetLog(i)
		if err != nil {
			return fmt.Errorf("read entry %d of a full segment: %w", i, err)
		}
		entries = append(entries, types.LogEntry{Index: i, Data: bytes.Clone(b.Bs)})
		next.SizeLimit += uint32(len(b.Bs)) + 32 // its frame, and its place in an index
		_ = b.Close()                            // only gives the buffer back
	}
	_ = files.Delete(next.BaseIndex, next.ID) // a copy that a power cut ended; Create fails if it is still there
	w, err := files.Create(next)
	if err != nil {
		return fmt.Errorf("copy a full segment: %w", err)
	}
	if err := errors.Join(w.Append(entries), w.Close()); err != nil {
		return fmt.Errorf("copy a full segment: %w", err)
	}
	*tail = next
	state.NextSegmentID++
	return meta.CommitState(state)
}
