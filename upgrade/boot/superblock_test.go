package boot

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
)

func TestReadDevice_ReadsExt4Label(t *testing.T) {
	systemtest.Needs(t, "mkfs.ext4")
	for _, test := range []struct {
		label string
		args  []string
	}{
		{"COS_STATE", nil},
		{"ABCDEFGHIJKLMNOP", []string{"-b", "1024"}},
		{"", []string{"-O", "^has_journal"}},
		{"B", []string{"-O", "64bit", "-b", "4096"}},
	} {
		name := filepath.Join(t.TempDir(), "disk")
		runCommand(t, "mkfs.ext4", append(slices.Clone(test.args), "-q", "-U", "01234567-89ab-cdef-0123-456789abcdef",
			"-L", test.label, name, "16M")...)
		require.Equal(t, test.label, readDevice(name).label)
		require.Equal(t, "01234567-89ab-cdef-0123-456789abcdef", readDevice(name).uuid)
		f, err := os.Open(name)
		require.NoError(t, err)
		s, ok := readExt(f)
		f.Close()
		require.True(t, ok)
		require.EqualValues(t, 16<<20, s.blocks*s.blockSize)
	}
	require.Empty(t, readDevice(filepath.Join(t.TempDir(), "gone")))
}

func TestReadDevice_MatchesGRUBsISOUUID(t *testing.T) {
	systemtest.Needs(t, "xorriso")
	name := filepath.Join(t.TempDir(), "medium.iso")
	runCommand(t, "xorriso", "-as", "mkisofs", "-quiet", "-V", "MUSTER_LIVE", "--modification-date=2026122116304599",
		"-o", name, t.TempDir())
	require.Equal(t, superblock{label: "MUSTER_LIVE", uuid: "2026-12-21-16-30-45-99"}, readDevice(name))
	require.Equal(t, "2026-12-21-16-30-45-99", runCommand(t, "blkid", "-p", "-s", "UUID", "-o", "value", name))
	require.Contains(t, runCommand(t, "grub-fstest", name, "ls", "--", "-l"), "2026-12-21-16-30-45-99")
}

func FuzzReadExt(f *testing.F) {
	f.Add(make([]byte, 2048))
	f.Fuzz(func(t *testing.T, data []byte) {
		if s, ok := readExt(bytes.NewReader(data)); ok {
			require.NotZero(t, s.blockSize)
			require.LessOrEqual(t, len(s.label), 16)
		}
		_, _ = imageType(bytes.NewReader(data))
		_, _ = readISO(bytes.NewReader(data))
	})
}
