package fleet

import (
	"context"

	"golang.org/x/sync/errgroup"
)

// maxParallel limits the sites that are called at once.
const maxParallel = 64

// maxParallelChecks replaces it for the table. A check is mostly the 20 round trips of its handshakes.
const maxParallelChecks = 384

// ForEach calls do for each item, several at a time, and starts no further call once ctx is done.
func ForEach[T any](ctx context.Context, items []T, do func(T)) { forEach(ctx, maxParallel, items, do) }

func forEach[T any](ctx context.Context, limit int, items []T, do func(T)) {
	var group errgroup.Group
	group.SetLimit(limit)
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
