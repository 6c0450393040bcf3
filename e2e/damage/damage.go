// Package damage does to one file what a bad disk or a file system check can do. The scenarios and the soak use it.
package damage

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"time"
)

// Kind is a way to damage a file.
type Kind string

// The kinds of damage.
const (
	Emptied   Kind = "emptied"
	Truncated Kind = "truncated"
	Corrupted Kind = "corrupted" // one bit
	Deleted   Kind = "deleted"
	Reverted  Kind = "reverted" // the disk has dropped writes that it acknowledged
)

// Kinds lists all kinds of damage.
var Kinds = []Kind{Emptied, Truncated, Corrupted, Deleted, Reverted}

// Apply damages a file. older is its content for [Reverted]. As on a bad disk, the modification time stays.
func (k Kind) Apply(path string, older []byte) error {
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	content, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	middle := len(bytes.TrimRight(content, "\x00")) / 2 // logs are preallocated
	switch k {
	case Deleted:
		return os.Remove(path)
	case Emptied:
		content = nil
	case Truncated:
		content = content[:middle]
	case Reverted:
		content = older
	case Corrupted:
		if len(content) > 0 {
			content[middle] ^= 1
		}
	}
	return errors.Join(os.WriteFile(path, content, 0o600), os.Chtimes(path, time.Time{}, info.ModTime()))
}

var (
	// generated matches hashes, dates and sequence numbers.
	generated = regexp.MustCompile(`[0-9a-f][0-9a-f-]{9,}`)
	// notState matches what an earlier repair or an interrupted write has left.
	notState = regexp.MustCompile(`\.damaged|/\.[^/]*$`)
)

// StateFiles returns a pattern for each of Muster's files in a lab node's directory. The patterns are relative to it, and
// the same in every run.
func StateFiles(nodeDir string) (patterns []string) {
	for _, root := range []string{"oem", "usr-local/.muster"} {
		// A running node removes files meanwhile.
		_ = fs.WalkDir(os.DirFS(nodeDir), root, func(path string, entry fs.DirEntry, err error) error {
			if err == nil && entry.Type().IsRegular() && !notState.MatchString(path) {
				patterns = append(patterns, generated.ReplaceAllString(path, "*"))
			}
			return nil
		})
	}
	slices.Sort(patterns)
	return slices.Compact(patterns)
}

// Find returns the last file in dir that matches a pattern, or "".
func Find(dir, pattern string) string {
	paths, _ := filepath.Glob(filepath.Join(dir, pattern)) // the pattern is valid
	if paths = slices.DeleteFunc(paths, notState.MatchString); len(paths) == 0 {
		return ""
	}
	return slices.Max(paths)
}
