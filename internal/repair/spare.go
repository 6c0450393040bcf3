package repair

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/muster-edge/muster/internal/durable"
)

// Spare is the second copy of a small file that nothing else can rebuild. The file keeps its own format.
//
// The copy's name ends in the SHA-256 of its content. That tells which of the two is damaged, even if one has returned to
// an earlier content. An update writes the new copy, then the file, and then removes the old copy, so that an intact file
// matches a name at every step.
type Spare struct {
	// File is the path of the original, and Dir the directory of the copy.
	File, Dir string
}

// SpareDir is the name of a directory of copies.
const SpareDir = "spare"

// SpareOf returns the spare of a file, in a directory next to it.
func SpareOf(file string) Spare {
	return Spare{File: file, Dir: filepath.Join(filepath.Dir(file), SpareDir)}
}

// Write replaces the file and its copy. Both get mode 0600.
func (s Spare) Write(content []byte) error {
	if err := s.writeCopy(content); err != nil {
		return err
	}
	if err := durable.WriteFile(s.File, content, 0o600); err != nil {
		return err
	}
	return s.removeCopiesExcept(s.copyPath(content))
}

// Keep makes content the only copy. The caller has read it from the file, and found it valid.
func (s Spare) Keep(content []byte) error {
	if err := s.writeCopy(content); err != nil {
		return err
	}
	// The copy carries the file's modification time, for [Mismatch.WasWritten].
	path := s.copyPath(content)
	if written := modTime(s.File); !written.Equal(modTime(path)) {
		if err := errors.Join(os.Chtimes(path, time.Time{}, written), durable.Sync(path)); err != nil {
			return err
		}
	}
	return s.removeCopiesExcept(path)
}

// Remove removes the file and its copy.
func (s Spare) Remove() error {
	if err := s.removeCopiesExcept(""); err != nil {
		return err
	}
	return os.Remove(s.File)
}

// Mismatch describes a file that differs from its intact copy.
type Mismatch struct {
	// Found is empty if the file is missing or unreadable.
	Found, Copy []byte
	// WasWritten reports that the file's modification time has changed since [Spare.Keep].
	WasWritten bool
	// Cause names the file, and quotes nothing.
	Cause error
}

// Compare returns nil if the file is intact, or has no intact copy.
func (s Spare) Compare() *Mismatch {
	copies := s.copies()
	found, cause := os.ReadFile(s.File)
	if cause == nil {
		if slices.Contains(copies, s.copyPath(found)) {
			return nil
		}
		cause = &durable.CorruptError{File: s.File, Reason: "checksum mismatch"}
	}
	for _, path := range copies {
		if content, err := os.ReadFile(path); err == nil && path == s.copyPath(content) {
			return &Mismatch{Found: found, Copy: content, WasWritten: !modTime(s.File).Equal(modTime(path)), Cause: cause}
		}
	}
	return nil
}

// Restore replaces the file with its copy, if they differ.
func (s Spare) Restore(j Journal) error {
	m := s.Compare()
	if m == nil {
		return nil
	}
	if err := j.Begin(filepath.Base(s.File), m.Cause, s.File); err != nil {
		return err
	}
	_, err := durable.WriteIfChanged(s.File, m.Copy, 0o600) // its directory may be lost too
	return err
}

func (s Spare) copyPath(content []byte) string {
	return filepath.Join(s.Dir, fmt.Sprintf("%s@%x", filepath.Base(s.File), sha256.Sum256(content)))
}

// copies returns the paths of the copies, newest first. There are two after an interrupted update.
func (s Spare) copies() (paths []string) {
	names, _ := fs.Glob(os.DirFS(s.Dir), filepath.Base(s.File)+"@*") // an unreadable copy is a missing one
	for _, name := range names {
		paths = append(paths, filepath.Join(s.Dir, name))
	}
	slices.SortFunc(paths, func(a, b string) int { return modTime(b).Compare(modTime(a)) })
	return paths
}

func (s Spare) writeCopy(content []byte) error {
	err := os.Mkdir(s.Dir, 0o700)
	if err == nil {
		err = durable.Sync(filepath.Dir(s.Dir))
	}
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	_, err = durable.WriteIfChanged(s.copyPath(content), content, 0o600)
	return err
}

func (s Spare) removeCopiesExcept(kept string) (err error) {
	for _, path := range s.copies() {
		if path != kept {
			err = errors.Join(err, os.Remove(path), durable.Sync(s.Dir))
		}
	}
	return err
}

// modTime returns the zero value for a missing file.
func modTime(path string) time.Time {
	info, err := os.Stat(path)
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}
