package durable

import (
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestQueue_WaitsOnceForAHungDiskAndCatchesUpInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q Queue
		var written []int
		thawed, start := make(chan struct{}), time.Now()
		for i := range 2 * maxQueued {
			require.ErrorIs(t, q.Do(func() error {
				<-thawed
				written = append(written, i)
				return nil
			}), ErrOverdue)
		}
		require.Equal(t, patience, time.Since(start))
		close(thawed)
		synctest.Wait()
		require.Len(t, written, maxQueued)
		require.IsIncreasing(t, written)
		require.ErrorIs(t, q.Do(func() error { return io.ErrShortWrite }), io.ErrShortWrite)
	})
}
