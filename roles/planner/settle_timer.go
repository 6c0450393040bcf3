package planner

import "time"

const (
	// minSettleDelay is for how long at least nobody may have come: machines that were switched on
	// together found together.
	minSettleDelay = 1500 * time.Millisecond
	// maxSettleDelay ends the waiting for ever new arrivals.
	maxSettleDelay = 30 * time.Second
)

// SettleTimer is the wait of those who are enough to found a site for those who are still to come. The longer they have
// been coming, the longer the next one may take. Its zero value is ready for use; times are the node's own.
type SettleTimer struct {
	started, expired bool
	first, last      time.Duration
}

// Reset begins anew: there are not enough any more.
func (t *SettleTimer) Reset() { *t = SettleTimer{} }

// Remaining returns how long a node waits yet before it proposes to found; once that is over nobody who comes begins it
// anew. Changed says that the founders are others than the last time.
func (t *SettleTimer) Remaining(now time.Duration, changed bool) time.Duration {
	if !t.started {
		t.started, t.first, t.last = true, now, now
	} else if changed {
		t.last = now
	}
	quiet := max(minSettleDelay, (t.last-t.first)/2)
	left := min(t.last+quiet-now, t.first+maxSettleDelay-now)
	if t.expired = t.expired || left <= 0; t.expired {
		return 0
	}
	return left
}
