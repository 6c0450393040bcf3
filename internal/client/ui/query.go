package ui

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

const (
	// renderTimeout is for how long a page waits for the site before it shows what was known before. A person waits as long.
	renderTimeout = 1500 * time.Millisecond
	// requestTimeout is for how long a machine may take to answer. One that is far away, behind a relay, takes seconds.
	requestTimeout = 10 * time.Second
	// staleAfter is for how long nobody calls an answer old.
	staleAfter = 5 * time.Second
)

// cachedQuery is one that a site is asked again and again. Nobody waits for long: while a machine is slow or dead, the
// last answer counts.
type cachedQuery[T any] struct {
	fetch func(context.Context) (T, error)

	mu      sync.Mutex
	last    queryResult[T]
	pending chan struct{} // closed when the site has answered; nil while it is not asked
}

// queryResult is the last one to a question.
type queryResult[T any] struct {
	Value T
	// UpdatedAt is when it came; the zero time if there never was one.
	UpdatedAt time.Time
	// Err says why there is no newer one, nil if it is new.
	Err error
}

// errPending is why an answer is old while the site is still being asked.
var errPending = errors.New("no answer yet")

// get asks the site anew if it is not being asked already. The asking ends with life, not with ctx: whoever asks next
// has the answer that came too late for this one.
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

// refresh takes down what the site answers.
func (q *cachedQuery[T]) refresh(serverCtx context.Context) {
	ctx, cancel := context.WithTimeout(serverCtx, requestTimeout)
	defer cancel()
	value, err := q.fetch(ctx)
	if errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("no answer within %s", requestTimeout)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.pending = nil
	if q.last.Err = err; err == nil {
		q.last = queryResult[T]{Value: value, UpdatedAt: time.Now()}
	}
}
