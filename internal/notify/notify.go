// Package notify signals that state has changed. A signal carries no data: the receiver reads the state itself.
package notify

import "sync"

// Notifier broadcasts change notifications. It is level-triggered rather than a queue, so a slow receiver costs nothing
// and still sees the latest state. The zero value is ready to use.
type Notifier struct {
	mu sync.Mutex
	ch chan struct{}
}

// Changed returns a channel that is closed by the next Notify. Call it before reading the state, or a change in between
// is missed.
func (n *Notifier) Changed() <-chan struct{} {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.ch == nil {
		n.ch = make(chan struct{})
	}
	return n.ch
}

// Notify wakes all goroutines that wait on the current channel.
func (n *Notifier) Notify() {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.ch != nil {
		close(n.ch)
		n.ch = nil
	}
}
