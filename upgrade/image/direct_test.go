package image

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func tempFile(t *testing.T, content string) *os.File {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
	f, err := os.Open(path)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, f.Close()) })
	return f
}

func TestCopyDirect_CopiesExactSizeOrFails(t *testing.T) {
	for _, size := range []int{1, directAlignment - 1, directAlignment, directAlignment + 1, 1 << 20, 2<<20 + 5} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			content := random(size, 1)
			for _, asked := range []int{0, size - 1, size} {
				var got bytes.Buffer
				require.NoError(t, CopyDirect(&got, tempFile(t, content), int64(asked)))
				require.True(t, content[:asked] == got.String(), "the first %d bytes", asked)
			}
			require.ErrorIs(t, CopyDirect(io.Discard, tempFile(t, content), int64(size+1)), io.ErrUnexpectedEOF)
		})
	}
}

func TestCopyDirect_FallsBackToBufferedReads(t *testing.T) {
	t.Run("the file system refuses the flag", func(t *testing.T) {
		f, err := os.Open("/proc/version")
		require.NoError(t, err)
		defer f.Close()
		var got bytes.Buffer
		require.NoError(t, CopyDirect(&got, f, 5))
		require.Equal(t, "Linux", got.String())
	})
	t.Run("the disk refuses the read", func(t *testing.T) {
		content := random(3*directAlignment, 1)
		f := tempFile(t, content)
		_, err := f.Seek(1, io.SeekStart) // misaligned, as 4 KiB would be on a disk with larger sectors
		require.NoError(t, err)
		var got bytes.Buffer
		require.NoError(t, CopyDirect(&got, f, int64(len(content)-1)))
		require.True(t, content[1:] == got.String())
	})
}
