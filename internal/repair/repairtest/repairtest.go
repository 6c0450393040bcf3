// Package repairtest damages files as a failing disk does.
package repairtest

import (
	"bytes"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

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

// Apply damages the file name in dir. at, from 0 to 1, selects one of the bytes that are not padding. Reverted returns
// the file to its state in earlier.
func (f Fault) Apply(t require.TestingT, dir, name string, at float64, earlier Image) {
	path := filepath.Join(dir, name)
	content, err := os.ReadFile(path)
	require.NoError(t, err)
	old, existed := earlier[name]
	switch offset := dataOffset(content, at); {
	case f == Deleted, f == Reverted && !existed:
		require.NoError(t, os.Remove(path))
		return
	case f == Reverted:
		content = old
	case f == Emptied, len(content) == 0:
		content = nil
	case f == Truncated:
		content = content[:offset]
	default:
		content[offset] ^= 1 << (offset % 8)
	}
	require.NoError(t, os.WriteFile(path, content, 0o600))
}

func dataOffset(content []byte, at float64) int {
	offsets := []int{0}
	for i, b := range bytes.TrimRight(content, "\x00") {
		if b != 0 && b != ' ' {
			offsets = append(offsets, i)
		}
	}
	return offsets[int(at*float64(len(offsets)-1))]
}

// SkipSyncs puts the test's temporary directories in memory, if the host allows that. Call it before t.TempDir. A test
// that injects its own faults gains nothing from waiting for thousands of syncs.
func SkipSyncs(t *testing.T) {
	if dir, err := os.MkdirTemp("/dev/shm", "muster-test"); err == nil {
		t.Cleanup(func() { require.NoError(t, os.RemoveAll(dir)) })
		t.Setenv("TMPDIR", dir)
	}
}
