package durable

import (
	"errors"
	"sync"
	"time"
)

const (
	// patience is how long callers wait for the oldest write of a [Queue].
	patience = 3 * time.Second
	// maxQueued bounds the memory that a hung disk costs.
	maxQueued = 1000
)

// ErrOverdue means that a write has not completed yet. It stays queued, unless the queue is full.
var ErrOverdue = errors.New("the disk is not responding")

// Queue runs writes one at a time and in order, for callers that must go on while the disk hangs. No system call on such
// a disk can be cancelled, so its goroutine may outlive them. The zero value is ready to use.
type Queue struct {
	mu      sync.Mutex
	pending []queuedWrite // the first one is running
}

type queuedWrite struct {
	run      func() error
	deadline time.Time
	result   chan error
}

// Do returns the result of write, or [ErrOverdue]. It does not wait while an earlier write is overdue.
func (q *Queue) Do(write func() error) error {
	w := queuedWrite{run: write, deadline: time.Now().Add(patience), result: make(chan error, 1)}
	q.mu.Lock()
	if len(q.pending) < maxQueued {
		q.pending = append(q.pending, w)
	}
	if len(q.pending) == 1 {
		go q.drain(w)
	}
	deadline := q.pending[0].deadline
	q.mu.Unlock()
	select {
	case err := <-w.result:
		return err
	case <-time.After(time.Until(deadline)):
		return ErrOverdue
	}
}

func (q *Queue) drain(w queuedWrite) {
	for hasMore := true; hasMore; {
		err := w.run()
		q.mu.Lock()
		w.result <- err
		q.pending = q.pending[1:]
		hasMore = len(q.pending) > 0
		if hasMore {
			w = q.pending[0]
		}
		q.mu.Unlock()
	}
}
