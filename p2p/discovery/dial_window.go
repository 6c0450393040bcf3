package discovery

import "time"

const (
	// minDials go on at a time however slow they are: some of them are for machines that are off.
	minDials = 4
	// A handshake takes some milliseconds and the way there and back. One that takes slowDialThreshold waited for a processor.
	slowDialThreshold = time.Second
	fastDialThreshold = slowDialThreshold / 4
)

// dialWindow says how many dials go on at a time. Machines that are switched on together are busy, and each dial that
// does not end before its deadline is work for nothing at both ends, and begins again. So slow ones halve the number,
// at most once while they last, and quick ones raise it by one: TCP's way with a line that it does not know (RFC 5681).
//
// Only dials that succeed count: what takes long to fail is mostly switched off.
type dialWindow struct {
	reduction  int // than maxDials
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
