package ui

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

const (
	// patience is for how long a page waits for the site before it shows what was known before. A person waits as long.
	patience = 1500 * time.Millisecond
	// askTimeout is for how long a machine may take to answer. One that is far away, behind a relay, takes seconds.
	askTimeout = 10 * time.Second
	// fresh is for how long nobody calls an answer old.
	fresh = 5 * time.Second
)

// question is one that a site is asked again and again. Nobody waits for long: while a machine is slow or dead, the
// last answer counts.
type question[T any] struct {
	ask func(context.Context) (T, error)

	mu      sync.Mutex
	last    answer[T]
	pending chan struct{} // closed when the site has answered; nil while it is not asked
}

// answer is the last one to a question.
type answer[T any] struct {
	Known T
	// At is when it came; the zero time if there never was one.
	At time.Time
	// Err says why there is no newer one, nil if it is new.
	Err error
}

// errSlow is why an answer is old while the site is still being asked.
var errSlow = errors.New("no answer yet")

// put asks the site anew if it is not being asked already. The asking ends with life, not with ctx: whoever asks next
// has the answer that came too late for this one.
func (q *question[T]) put(ctx, life context.Context, asking *sync.WaitGroup) answer[T] {
	q.mu.Lock()
	if q.pending == nil {
		answered := make(chan struct{})
		q.pending = answered
		asking.Go(func() { q.hear(life); close(answered) })
	}
	pending := q.pending
	q.mu.Unlock()
	late := time.NewTimer(patience)
	defer late.Stop()
	select {
	case <-pending:
	case <-late.C:
	case <-ctx.Done():
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	last := q.last
	if q.pending == pending && last.Err == nil && time.Since(last.At) > fresh {
		last.Err = errSlow
	}
	return last
}

// hear takes down what the site answers.
func (q *question[T]) hear(life context.Context) {
	ctx, cancel := context.WithTimeout(life, askTimeout)
	defer cancel()
	known, err := q.ask(ctx)
	if errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("no answer within %s", askTimeout)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.pending = nil
	if q.last.Err = err; err == nil {
		q.last = answer[T]{Known: known, At: time.Now()}
	}
}
