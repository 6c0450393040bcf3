package webui

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

const (
	// renderTimeout is how long a page waits for the site before it shows cached data.
	renderTimeout = 1500 * time.Millisecond
	// requestTimeout is how long a machine may take to respond. A distant machine behind a relay can take several
	// seconds.
	requestTimeout = 10 * time.Second
	// staleAfter is the age at which a cached result is marked as stale.
	staleAfter = 5 * time.Second
)

// cachedQuery is a repeated query that falls back to its last result while the machine is slow or unreachable.
type cachedQuery[T any] struct {
	fetch func(context.Context) (T, error)

	mu      sync.Mutex
	last    queryResult[T]
	pending chan struct{} // closed when the fetch completes; nil if none is running
}

// queryResult is the latest result of a query.
type queryResult[T any] struct {
	Value T
	// UpdatedAt is when Value was fetched, or zero if it never was.
	UpdatedAt time.Time
	// Err is the reason why Value is stale, or nil if it is current.
	Err error
}

// errPending marks a stale result while a fetch is still running.
var errPending = errors.New("waiting for a response")

// get starts a fetch unless one is running, waits up to renderTimeout, and returns the latest result. The fetch uses
// serverCtx rather than ctx, so that the next caller benefits from a late response.
func (q *cachedQuery[T]) get(ctx, serverCtx context.Context, wg *sync.WaitGroup) queryResult[T] {
	q.mu.Lock()
	if q.pending == nil {
		resp := make(chan struct{})
		q.pending = resp
		wg.Go(func() { q.refresh(serverCtx); close(resp) })
	}
	pending := q.pending
	q.mu.Unlock()
	timer := time.NewTimer(renderTimeout)
	defer timer.Stop()
	select {
	case <-pending:
	case <-timer.C:
	case <-ctx.Done():
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	last := q.last
	if q.pending == pending && last.Err == nil && time.Since(last.UpdatedAt) > staleAfter {
		last.Err = errPending
	}
	return last
}

// refresh runs the fetch and stores its result.
func (q *cachedQuery[T]) refresh(serverCtx context.Context) {
	ctx, cancel := context.WithTimeout(serverCtx, requestTimeout)
	defer cancel()
	value, err := q.fetch(ctx)
	if errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("no response within %s", requestTimeout)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.pending = nil
	if q.last.Err = err; err == nil {
		q.last = queryResult[T]{Value: value, UpdatedAt: time.Now()}
	}
}
