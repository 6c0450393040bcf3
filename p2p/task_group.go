package p2p

import (
	"context"
	"sync"

	"github.com/libp2p/go-libp2p/core/network"
)

// TaskGroup are goroutines that end together, and with them the streams that they answer.
type TaskGroup struct {
	Ctx context.Context // ends when the tasks have to

	cancel context.CancelFunc
	mu     sync.Mutex // guards wg.Add against wg.Wait
	wg     sync.WaitGroup
}

// NewTaskGroup is for tasks that have to end with ctx at the latest.
func NewTaskGroup(ctx context.Context) *TaskGroup {
	t := &TaskGroup{}
	t.Ctx, t.cancel = context.WithCancel(ctx)
	return t
}

// Go starts a task. Once the tasks have to end it starts none, and returns false.
func (t *TaskGroup) Go(task func()) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.Ctx.Err() != nil {
		return false
	}
	t.wg.Go(task)
	return true
}

// WrapHandler makes a stream handler that is one of the tasks. Its stream is reset when they have to end.
func (t *TaskGroup) WrapHandler(handler func(network.Stream)) func(network.Stream) {
	enter := func() bool {
		t.mu.Lock()
		defer t.mu.Unlock()
		if t.Ctx.Err() != nil {
			return false
		}
		t.wg.Add(1)
		return true
	}
	return func(s network.Stream) {
		if !enter() {
			_ = s.Reset() // nobody is there to answer
			return
		}
		defer t.wg.Done()
		defer context.AfterFunc(t.Ctx, func() { _ = s.Reset() })() // ends a blocked read
		handler(s)
	}
}

// Stop tells all tasks to end, and Wait waits for them. It returns false if they had to already.
func (t *TaskGroup) Stop() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	open := t.Ctx.Err() == nil
	t.cancel()
	return open
}

// Wait returns when all tasks have ended, after Stop.
func (t *TaskGroup) Wait() { t.wg.Wait() }
