package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"iter"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"

	"github.com/muster-edge/muster/internal/durable"
)

// entryChecksum returns what is stored in an entry's Extensions, for which the ledger has no other use.
func entryChecksum(entry *raft.Log) []byte {
	b := binary.BigEndian.AppendUint64(nil, entry.Index)
	b = binary.BigEndian.AppendUint64(b, entry.Term)
	b = append(b, byte(entry.Type))
	b = durable.AppendChecksum(append(b, entry.Data...))
	return b[len(b)-crc32.Size:]
}

// StoreLogs implements raft.LogStore.
func (s *Store) StoreLogs(entries []*raft.Log) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	extent := s.watermark.Get()
	stored := make([]*raft.Log, len(entries))
	for i, entry := range entries {
		stored[i] = new(*entry)
		stored[i].Extensions = entryChecksum(entry)
		extent = extent.with(entry)
	}
	if err := s.log.StoreLogs(stored); err != nil {
		return err
	}
	if err := s.watermark.Set(extent); err != nil {
		// Raft will store these indices again, which raft-wal refuses while it has them.
		return errors.Join(err, s.log.DeleteRange(entries[0].Index, extent.LastIndex))
	}
	return nil
}

// StoreLog implements raft.LogStore.
func (s *Store) StoreLog(entry *raft.Log) error { return s.StoreLogs([]*raft.Log{entry}) }

// DeleteRange implements raft.LogStore. It lowers the watermark first, or a power cut would look like a loss.
func (s *Store) DeleteRange(first, last uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if extent := s.watermark.Get(); first <= extent.LastIndex && extent.LastIndex <= last {
		var remaining raft.Log // zero if no entry remains
		if err := s.GetLog(first-1, &remaining); err != nil && !errors.Is(err, raft.ErrLogNotFound) {
			return err
		}
		extent.Sole = extent.Sole && last <= extent.Snapshot // otherwise another server leads
		extent.LastIndex = remaining.Index
		extent.LastTerm = remaining.Term
		extent.LastCommand = min(extent.LastCommand, extent.Index())
		if err := s.watermark.Set(extent); err != nil {
			return err
		}
	}
	return s.log.DeleteRange(first, last)
}

// GetLog implements raft.LogStore. It never returns a damaged entry, which Raft would apply or replicate.
func (s *Store) GetLog(index uint64, entry *raft.Log) error {
	first, err := s.log.FirstIndex()
	if err != nil {
		return err
	}
	if index < first { // raft-wal v0.4.1 returns a deleted entry while it is in the last segment
		return raft.ErrLogNotFound
	}
	switch err = s.log.GetLog(index, entry); {
	case errors.Is(err, raft.ErrLogNotFound), errors.Is(err, wal.ErrClosed):
		return err // Raft compares it with ==
	case err != nil:
	case entry.Index != index || !bytes.Equal(entry.Extensions, entryChecksum(entry)):
		err = durable.ErrChecksum
	default:
		entry.Extensions = nil
		return nil
	}
	return s.readFailed(s.dir, fmt.Errorf("entry %d: %w", index, err))
}

// Entries returns the log's entries in order. Raft must not be running.
func (s *Store) Entries() iter.Seq2[*raft.Log, error] {
	return func(yield func(*raft.Log, error) bool) {
		first, firstErr := s.FirstIndex()
		last, lastErr := s.LastIndex()
		if err := errors.Join(firstErr, lastErr); err != nil {
			yield(nil, err)
			return
		}
		for index := first; index > 0 && index <= last; index++ {
			entry := new(raft.Log)
			if err := s.GetLog(index, entry); !yield(entry, err) {
				return
			}
		}
	}
}

// FirstIndex implements raft.LogStore.
func (s *Store) FirstIndex() (uint64, error) { return s.log.FirstIndex() }

// LastIndex implements raft.LogStore.
func (s *Store) LastIndex() (uint64, error) { return s.log.LastIndex() }

// IsMonotonic implements raft.MonotonicLogStore.
func (*Store) IsMonotonic() bool { return true }
