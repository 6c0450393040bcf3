package image

import (
	"bytes"
	"errors"
	"io"
	"testing"
	"testing/iotest"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

func TestStream_ReturnsDataBeforeError(t *testing.T) {
	broken := errors.New("the disk is gone")
	for _, size := range []int{0, 1, bufferSize - 1, bufferSize, bufferSize + 1, (pipeBuffers + 3) * bufferSize} {
		for _, failure := range []error{nil, broken} {
			text := []byte(noise(size))
			r := stream(func(w io.Writer) error {
				_, err := io.CopyBuffer(w, struct{ io.Reader }{bytes.NewReader(text)}, make([]byte, 300_001))
				return errors.Join(err, failure)
			})
			got, err := io.ReadAll(iotest.HalfReader(r))
			require.ErrorIs(t, err, failure)
			require.True(t, bytes.Equal(text, got), "%d bytes", size)
			require.NoError(t, r.Close())
		}
	}
}

func TestStream_BoundsWriterAndStopsOnClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var onWrite int
		var ended error
		r := stream(func(w io.Writer) error {
			for ended == nil {
				onWrite += 1 << 10
				_, ended = w.Write(make([]byte, 1<<10))
			}
			return ended
		})
		synctest.Wait()
		require.Equal(t, (pipeBuffers+1)*bufferSize, onWrite)
		require.NoError(t, r.Close())
		require.ErrorIs(t, ended, io.ErrClosedPipe)
		require.NoError(t, r.Close())
	})
}
