package witness

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"golang.org/x/sync/singleflight"
)

// maxSyncAge is how long a completed write shows that the disk works. It lets the next attempt use a write that
// outlasted its request, so that a slow disk does not keep the only running master from continuing.
const maxSyncAge = time.Second

// DiskGuard keeps a master with a hung disk from shrinking the in-sync set to itself, which would block the healthy
// master. A leader cannot tell whose disk delays an entry: etcd sends an entry before it writes it. DiskGuard is safe for
// concurrent use.
type DiskGuard struct {
	Witness interface {
		Do(ctx context.Context, req Request) (Response, error)
	}
	// Sync makes a synced write to the disk that has the log. It may block forever.
	Sync func() error

	writes   singleflight.Group
	syncedAt atomic.Pointer[time.Time]
}

// Do is like [Client.Do], but sends [OpEnterSolo] only if the disk has just completed a synced write.
func (g *DiskGuard) Do(ctx context.Context, req Request) (Response, error) {
	if req.Op == OpEnterSolo {
		if err := g.waitForSync(ctx); err != nil {
			return Response{}, fmt.Errorf("write to this master's disk: %w", err)
		}
	}
	return g.Witness.Do(ctx, req)
}

func (g *DiskGuard) waitForSync(ctx context.Context) error {
	if last := g.syncedAt.Load(); last != nil && time.Since(*last) < maxSyncAge {
		return nil
	}
	write := g.writes.DoChan("", func() (any, error) {
		err := g.Sync()
		if err == nil {
			g.syncedAt.Store(new(time.Now()))
		}
		return nil, err
	})
	select {
	case result := <-write:
		return result.Err
	case <-ctx.Done():
		return ctx.Err()
	}
}
