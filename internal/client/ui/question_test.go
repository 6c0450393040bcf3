package ui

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

func TestNobodyWaitsForAMachineThatDoesNotAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		life, end := context.WithCancel(t.Context())
		var asking sync.WaitGroup
		var delay, asked atomic.Int64
		q := question[int]{ask: func(ctx context.Context) (int, error) {
			n := int(asked.Add(1))
			select {
			case <-time.After(time.Duration(delay.Load())):
				return n, nil
			case <-ctx.Done():
				return 0, ctx.Err()
			}
		}}
		put := func() answer[int] {
			began := time.Now()
			a := q.put(t.Context(), life, &asking)
			require.LessOrEqual(t, time.Since(began), patience)
			return a
		}
		first := put()
		require.Equal(t, 1, first.Known)
		require.NoError(t, first.Err)

		delay.Store(int64(time.Hour)) // it died
		require.NoError(t, put().Err, "a moment ago it was so")
		time.Sleep(fresh)
		for range 2 {
			old := put()
			require.Equal(t, 1, old.Known)
			require.Equal(t, first.At, old.At, "it says since when it is old")
			require.ErrorIs(t, old.Err, errSlow)
		}
		require.EqualValues(t, 2, asked.Load(), "one question at a time")
		time.Sleep(askTimeout)
		synctest.Wait()
		require.ErrorContains(t, put().Err, "no answer within 10s")

		delay.Store(int64(3 * time.Second)) // it is back, and far away
		time.Sleep(askTimeout)
		put()
		time.Sleep(3 * time.Second)
		synctest.Wait()
		late := put()
		require.Greater(t, late.Known, 1, "an answer that came late counts")

		end()
		asking.Wait()
	})
}

func TestWhatWentWrongIsSaidWithTheLastAnswer(t *testing.T) {
	refused := error(nil)
	q := question[string]{ask: func(context.Context) (string, error) { return "v8", refused }}
	var asking sync.WaitGroup
	require.NoError(t, q.put(t.Context(), t.Context(), &asking).Err)
	refused = errors.New("this operator was removed")
	old := q.put(t.Context(), t.Context(), &asking)
	require.Equal(t, "v8", old.Known)
	require.ErrorIs(t, old.Err, refused)
	asking.Wait()
}
