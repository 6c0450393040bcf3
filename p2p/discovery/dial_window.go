package discovery

import "time"

const (
	// minDials is the lower bound of the concurrency limit. It leaves room for dials to machines that are powered off.
	minDials = 4
	// A handshake takes a few milliseconds plus the round trips. One that takes slowDialThreshold was starved of CPU.
	slowDialThreshold = time.Second
	fastDialThreshold = slowDialThreshold / 4
)

// dialWindow limits concurrent dials. Machines that boot together are busy, and a dial that times out wastes work at
// both ends and has to be retried. The limit adapts as in TCP congestion control (RFC 5681): a fast dial raises it by
// one, and a slow dial halves it, unless it was already halved during that dial. A timeout counts only if the peer
// responded, because otherwise the machine is probably off.
type dialWindow struct {
	reduction  int // subtracted from maxDials
	lastHalved time.Time
}

func (w *dialWindow) limit() int { return maxDials - w.reduction }

func (w *dialWindow) observe(d time.Duration, now time.Time) {
	switch {
	case d >= slowDialThreshold && now.Sub(w.lastHalved) >= d:
		w.reduction, w.lastHalved = maxDials-max(w.limit()/2, minDials), now
	case d <= fastDialThreshold:
		w.reduction = max(w.reduction-1, 0)
	}
}
