package fleet

import (
	"context"
	"sync/atomic"

	"golang.org/x/sync/errgroup"
)

// maxParallel limits the sites that are called at once.
const maxParallel = 64

// ForEach calls do for each item, several at a time, and starts no further call once ctx is done.
func ForEach[T any](ctx context.Context, items []T, do func(T)) {
	var group errgroup.Group
	group.SetLimit(maxParallel)
	for _, item := range items {
		group.Go(func() error {
			if ctx.Err() == nil {
				do(item)
			}
			return nil
		})
	}
	_ = group.Wait() // no call returns an error
}

// Waves calls do for the first item, and then for a tenth of the items at a time. Each wave waits for the previous one.
// After a call has failed, the running ones finish and no other starts.
func Waves[T any](ctx context.Context, items []T, do func(T) (ok bool)) {
	var failed atomic.Bool
	for size, tenth := 1, (len(items)+9)/10; len(items) > 0; size = tenth {
		size = min(size, len(items))
		ForEach(ctx, items[:size], func(item T) {
			if !failed.Load() && !do(item) {
				failed.Store(true)
			}
		})
		items = items[size:]
	}
}
