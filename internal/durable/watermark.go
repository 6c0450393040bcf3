package durable

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"slices"
)

// slotSize is a disk block, so that a torn write of one slot leaves the other intact.
const slotSize = 4096

// Watermark records how far a log reaches, in a file of its own. A log alone cannot show that it is complete: one that
// was truncated or reverted looks as if it had never been longer. Set the watermark after an append is synced and
// before it is acknowledged. A log that ends before its watermark has then lost acknowledged data.
//
// The file has two slots that are overwritten in turn, so an update takes one sync and no free space. A Watermark is
// not safe for concurrent use.
type Watermark[T comparable] struct {
	path   string
	newest slot[T] // zero if the file has no valid slot
}

type slot[T any] struct {
	Sequence uint64 `json:"sequence"`
	Value    T      `json:"value"`
}

// NewWatermark returns a watermark with the zero value. Unless it is loaded, the first Set replaces the file at path.
func NewWatermark[T comparable](path string) *Watermark[T] { return &Watermark[T]{path: path} }

// Load reads the file. It returns [fs.ErrNotExist] for a missing one, and a [*CorruptError] for a damaged one.
func (w *Watermark[T]) Load() error {
	b, err := ReadFileLimit(w.path, 2*slotSize)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return err
	case err != nil:
		return AsCorrupt(w.path, err)
	case len(b) < 2*slotSize:
		return &CorruptError{File: w.path, Reason: "truncated"}
	}
	for block := range slices.Chunk(b, slotSize) {
		var s slot[T]
		text, err := CutChecksum(block)
		if err == nil && json.Unmarshal(text, &s) == nil && s.Sequence > w.newest.Sequence {
			w.newest = s
		}
	}
	if w.newest.Sequence == 0 {
		return AsCorrupt(w.path, ErrChecksum)
	}
	return nil
}

// Get returns the value that was last loaded or set.
func (w *Watermark[T]) Get() T { return w.newest.Value }

// Set stores a value durably. After an error, the file has either value.
func (w *Watermark[T]) Set(value T) error {
	exists := w.newest.Sequence > 0
	if exists && value == w.newest.Value {
		return nil
	}
	next := slot[T]{Sequence: w.newest.Sequence + 1, Value: value}
	text, err := json.Marshal(next)
	if err != nil {
		return fmt.Errorf("write %s: %w", w.path, err)
	}
	block := AppendChecksum(append(text, bytes.Repeat([]byte(" "), slotSize-crc32.Size-len(text))...))
	if exists {
		err = overwrite(w.path, block, int64(next.Sequence%2)*slotSize)
	}
	if !exists || errors.Is(err, fs.ErrNotExist) {
		err = WriteFile(w.path, bytes.Repeat(block, 2), 0o600)
	}
	if err == nil {
		w.newest = next
	}
	return err
}

func overwrite(path string, b []byte, offset int64) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(b, offset)
	return errors.Join(err, f.Sync(), f.Close())
}
