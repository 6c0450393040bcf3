package durable

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestWatermark_KeepsPreviousValueAfterTornWrite(t *testing.T) {
	path := filepath.Join(t.TempDir(), "watermark")
	load := func() *Watermark[int] {
		w := NewWatermark[int](path)
		require.NoError(t, w.Load())
		return w
	}
	require.ErrorIs(t, NewWatermark[int](path).Load(), fs.ErrNotExist)
	require.NoError(t, NewWatermark[int](path).Set(0))
	for value := 1; value < 4; value++ {
		before, err := os.ReadFile(path)
		require.NoError(t, err)
		require.NoError(t, load().Set(value))
		require.Equal(t, value, load().Get())
		for _, sector := range []int{0, slotSize} { // the first sector of the write is lost
			require.NoError(t, overwrite(path, before[sector:sector+512], int64(sector)))
		}
		require.Equal(t, value-1, load().Get())
		require.NoError(t, load().Set(value))
	}
}

func FuzzWatermark(f *testing.F) {
	f.Add([]byte(`{"sequence":1,"value":2}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		block := bytes.Repeat([]byte(" "), slotSize-4)
		copy(block, text)
		w := NewWatermark[int](filepath.Join(t.TempDir(), "watermark"))
		require.NoError(t, os.WriteFile(w.path, bytes.Repeat(AppendChecksum(block), 2), 0o600))
		if err := w.Load(); err != nil {
			require.True(t, IsCorrupt(err))
		}
	})
}
