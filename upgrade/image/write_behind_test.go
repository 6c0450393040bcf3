package image

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTheDiskBeginsWithALargeFileBeforeItEndsAndLeavesASmallOneToTheKernel(t *testing.T) {
	for _, c := range []struct{ size, whileOpen, closed int64 }{
		{behindLeast - 1, 0, 0},
		{behindLeast, 0, behindLeast},
		{behindEvery + 1<<20, behindEvery, behindEvery + 1<<20},
	} {
		f, err := os.Create(filepath.Join(t.TempDir(), "file"))
		require.NoError(t, err)
		w := &writeBehind{f: f}
		for left := c.size; left > 0; left -= 1 << 20 {
			_, err := w.Write(make([]byte, min(left, 1<<20)))
			require.NoError(t, err)
		}
		require.Equal(t, c.whileOpen, w.begun, "of %d bytes", c.size)
		require.NoError(t, w.Close())
		require.Equal(t, c.closed, w.begun, "of %d bytes", c.size)
	}
}
