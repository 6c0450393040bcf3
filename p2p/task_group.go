package p2p

import (
	"context"
	"sync"

	"github.com/libp2p/go-libp2p/core/network"
)

// TaskGroup is a set of goroutines and stream handlers that are stopped together.
type TaskGroup struct {
	Ctx context.Context // cancelled by Stop

	cancel context.CancelFunc
	mu     sync.Mutex // guards wg.Add against wg.Wait
	wg     sync.WaitGroup
}

// NewTaskGroup returns a TaskGroup that stops, at the latest, when ctx is done.
func NewTaskGroup(ctx context.Context) *TaskGroup {
	t := &TaskGroup{}
	t.Ctx, t.cancel = context.WithCancel(ctx)
	return t
}

// Go runs task in a goroutine. If the group has stopped, it does nothing and returns false.
func (t *TaskGroup) Go(task func()) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.Ctx.Err() != nil {
		return false
	}
	t.wg.Go(task)
	return true
}

// enter counts the caller as a task until it calls wg.Done. It returns false if the group has stopped.
func (t *TaskGroup) enter() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.Ctx.Err() != nil {
		return false
	}
	t.wg.Add(1)
	return true
}

// WrapHandler returns a stream handler that runs as one of the group's tasks. The stream is reset when the group stops.
func (t *TaskGroup) WrapHandler(handler func(network.Stream)) func(network.Stream) {
	return func(s network.Stream) {
		if !t.enter() {
			_ = s.Reset() // the group has stopped
			return
		}
		defer t.wg.Done()
		defer context.AfterFunc(t.Ctx, func() { _ = s.Reset() })() // interrupts a blocked read
		handler(s)
	}
}

// Stop cancels Ctx without waiting for the tasks. It returns false if the group had already stopped.
func (t *TaskGroup) Stop() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	open := t.Ctx.Err() == nil
	t.cancel()
	return open
}

// Wait waits for all tasks to return. Call it after Stop.
func (t *TaskGroup) Wait() { t.wg.Wait() }
