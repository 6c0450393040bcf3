package repair

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/muster-edge/muster/internal/durable"
)

// Read returns the content that was last written, from the file or from its copy. It writes nothing. It returns
// [fs.ErrNotExist] if neither exists, and a [*durable.CorruptError] if neither is intact.
func (s Spare) Read() ([]byte, error) {
	if m := s.Compare(); m != nil {
		return m.Copy, nil
	}
	copies := s.copies()
	content, err := os.ReadFile(s.File)
	switch {
	case len(copies) == 0 && errors.Is(err, fs.ErrNotExist):
		return nil, err
	case err != nil:
		return nil, durable.AsCorrupt(s.File, err)
	case len(copies) > 0 && !slices.Contains(copies, s.copyPath(content)):
		return nil, durable.AsCorrupt(s.File, durable.ErrChecksum)
	}
	return content, nil
}

// ReadJSON is like [Spare.Read], but decodes the content.
func (s Spare) ReadJSON(value any) error {
	content, err := s.Read()
	if err != nil {
		return err
	}
	return durable.AsCorrupt(s.File, json.Unmarshal(content, value))
}

// WriteJSON is like [Spare.Write], but encodes the content.
func (s Spare) WriteJSON(value any) error {
	content, err := json.Marshal(value)
	if err != nil {
		return fmt.Errorf("write %s: %w", s.File, err)
	}
	return s.Write(content)
}

// Heal restores the file or its copy from the other. It does nothing if neither exists, and otherwise returns the errors
// of [Spare.Read] too.
func (s Spare) Heal(j Journal) error {
	content, err := s.Read()
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if err := s.Restore(j); err != nil {
		return err
	}
	return s.Keep(content)
}

// Discard gives up a file of which neither copy is usable.
func (s Spare) Discard(j Journal, cause error) error {
	if err := j.Begin(filepath.Base(s.File), cause, s.File); err != nil {
		return err
	}
	return s.removeCopiesExcept("")
}
