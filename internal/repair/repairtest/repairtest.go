// Package repairtest damages files as a failing disk does.
package repairtest

import (
	"bytes"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/repair"
)

// Fault is a kind of damage to one file.
type Fault string

const (
	Emptied   Fault = "emptied"
	Truncated Fault = "truncated"
	Corrupted Fault = "corrupted"
	Deleted   Fault = "deleted"
	Reverted  Fault = "reverted"
)

// Faults lists every [Fault].
var Faults = []Fault{Emptied, Truncated, Corrupted, Deleted, Reverted}

// Image holds the files of a directory at one time, by relative path.
type Image map[string][]byte

// Capture reads the files under dir, except those that a repair has moved aside.
func Capture(t require.TestingT, dir string) Image {
	image := Image{}
	require.NoError(t, fs.WalkDir(os.DirFS(dir), ".", func(name string, d fs.DirEntry, err error) error {
		if err == nil && d.Type().IsRegular() && !strings.Contains(name, repair.Suffix) {
			image[name], err = os.ReadFile(filepath.Join(dir, name))
		}
		return err
	}))
	return image
}

// Names returns the paths of the files, sorted.
func (i Image) Names() []string { return slices.Sorted(maps.Keys(i)) }

// Restore replaces dir with the image.
func (i Image) Restore(t require.TestingT, dir string) {
	require.NoError(t, os.RemoveAll(dir))
	for name, content := range i {
		path := filepath.Join(dir, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		require.NoError(t, os.WriteFile(path, content, 0o600))
	}
}

// Apply is [Fault.Damage] for the file name in dir. Reverted returns the file to its state in earlier.
func (f Fault) Apply(t require.TestingT, dir, name string, at float64, earlier Image) {
	older, existed := earlier[name]
	if f == Reverted && !existed {
		f = Deleted
	}
	require.NoError(t, f.Damage(filepath.Join(dir, name), at, older))
}

// Damage damages a file. at, from 0 to 1, selects one of the bytes that are not padding. older is the content for
// Reverted. As on a bad disk, the modification time stays.
func (f Fault) Damage(path string, at float64, older []byte) error {
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	content, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	switch offset := dataOffset(content, at); {
	case f == Deleted:
		return os.Remove(path)
	case f == Reverted:
		content = older
	case f == Emptied, len(content) == 0:
		content = nil
	case f == Truncated:
		content = content[:offset]
	default:
		content[offset] ^= 1 << (offset % 8)
	}
	return errors.Join(os.WriteFile(path, content, 0o600), os.Chtimes(path, time.Time{}, info.ModTime()))
}

func dataOffset(content []byte, at float64) int {
	padding := bytes.Count(content, []byte{0}) + bytes.Count(content, []byte{' '})
	remaining := int(at * float64(len(content)-padding))
	for i, b := range content {
		if b != 0 && b != ' ' {
			remaining--
		}
		if remaining <= 0 {
			return i
		}
	}
	return 0
}

// SkipSyncs puts the test's temporary directories in memory, if the host allows that. Call it before t.TempDir. A test
// that injects its own faults gains nothing from waiting for thousands of syncs.
func SkipSyncs(t *testing.T) {
	if dir, err := os.MkdirTemp("/dev/shm", "muster-test"); err == nil {
		t.Cleanup(func() { require.NoError(t, os.RemoveAll(dir)) })
		t.Setenv("TMPDIR", dir)
	}
}
