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

// unsealTail makes the log's last segment writable again. raft-wal seals a full segment by appending an index, and then
// records the rotation in its metadata. After a power cut during the first step or between the two, it opens the sealed
// segment as the tail and rejects every entry, on every start (v0.4.1, ErrSealed). The index may be incomplete, so the
// entries are copied to a new segment without one.
//
// The repair takes effect atomically when the metadata references the copy. raft-wal deletes the unreferenced segment.
func unsealTail(dir string, meta types.MetaStore) (err error) {
	state, err := meta.Load(dir)
	if err != nil || len(state.Segments) == 0 {
		return nil // wal.Open reports the same error
	}
	tail := &state.Segments[len(state.Segments)-1]
	files := segment.NewFiler(dir, fs.New())
	full, err := files.RecoverTail(*tail)
	if err != nil {
		return nil // not created yet, or an error that wal.Open reports
	}
	defer func() { err = errors.Join(err, full.Close()) }()
	if sealed, _, err := full.Sealed(); err != nil || !sealed {
		return err
	}

	next := *tail
	next.ID, next.BaseIndex, next.CreateTime = state.NextSegmentID, tail.MinIndex, time.Now()
	next.SizeLimit = walSegmentSize // on top of the copied data, or the copy would be full too
	var entries []types.LogEntry
	for i := tail.MinIndex; i <= full.LastIndex(); i++ {
		b, err := full.GetLog(i)
		if err != nil {
			return fmt.Errorf("read entry %d of a full segment: %w", i, err)
		}
		entries = append(entries, types.LogEntry{Index: i, Data: bytes.Clone(b.Bs)})
		next.SizeLimit += uint32(len(b.Bs)) + 32 // frame header and index entry
		_ = b.Close()                            // only releases the buffer
	}
	_ = files.Delete(next.BaseIndex, next.ID) // left by a power cut; Create fails if it exists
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
