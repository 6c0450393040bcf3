package webui

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestCachedQuery_DoesNotBlockOnUnresponsiveMachine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		serverCtx, end := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		var delay, req atomic.Int64
		q := cachedQuery[int]{fetch: func(ctx context.Context) (int, error) {
			n := int(req.Add(1))
			select {
			case <-time.After(time.Duration(delay.Load())):
				return n, nil
			case <-ctx.Done():
				return 0, ctx.Err()
			}
		}}
		put := func() queryResult[int] {
			began := time.Now()
			a := q.get(t.Context(), serverCtx, &wg)
			require.LessOrEqual(t, time.Since(began), renderTimeout)
			return a
		}
		first := put()
		require.Equal(t, 1, first.Value)
		require.NoError(t, first.Err)

		delay.Store(int64(time.Hour)) // the machine goes down
		require.NoError(t, put().Err, "a recent result is not stale")
		time.Sleep(staleAfter)
		for range 2 {
			old := put()
			require.Equal(t, 1, old.Value)
			require.Equal(t, first.UpdatedAt, old.UpdatedAt, "a stale result keeps its time")
			require.ErrorIs(t, old.Err, errPending)
		}
		require.EqualValues(t, 2, req.Load(), "one fetch at a time")
		time.Sleep(requestTimeout)
		synctest.Wait()
		require.ErrorContains(t, put().Err, "no response within 10s")

		delay.Store(int64(3 * time.Second)) // it is back, with high latency
		time.Sleep(requestTimeout)
		put()
		time.Sleep(3 * time.Second)
		synctest.Wait()
		timer := put()
		require.Greater(t, timer.Value, 1, "a late response is used")

		end()
		wg.Wait()
	})
}

func TestCachedQuery_ReturnsErrorWithLastValue(t *testing.T) {
	refused := error(nil)
	q := cachedQuery[string]{fetch: func(context.Context) (string, error) { return "v8", refused }}
	var wg sync.WaitGroup
	require.NoError(t, q.get(t.Context(), t.Context(), &wg).Err)
	refused = errors.New("this user was removed")
	old := q.get(t.Context(), t.Context(), &wg)
	require.Equal(t, "v8", old.Value)
	require.ErrorIs(t, old.Err, refused)
	wg.Wait()
}
