package rollout

import (
	"cmp"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
)

// Window is a maintenance window in which an [Interruption] may begin. It never stops one in progress. The zero value
// is always open.
type Window struct {
	// Days lists the days on which it opens. Empty means every day.
	Days []time.Weekday
	// Start is the local time of day at which it opens, as an offset from midnight.
	Start time.Duration
	// Length is how long it stays open by the local clock, possibly past midnight. 0 means always.
	Length time.Duration
	// Zone is the time zone, or nil for UTC.
	Zone *time.Location
}

// next returns the bounds of the current window if it is open, and otherwise those of the next.
func (w Window) next(now time.Time) (opens, closes time.Time) {
	if w.Length <= 0 {
		return now, now
	}
	zone := cmp.Or(w.Zone, time.UTC)
	year, month, today := now.In(zone).Date()
	for day := today - int(w.Length/(24*time.Hour)) - 1; ; day++ {
		start := time.Date(year, month, day, 0, 0, 0, 0, time.UTC).Add(w.Start)
		if len(w.Days) > 0 && !slices.Contains(w.Days, start.Weekday()) {
			continue
		}
		opens = whenClockReaches(start, zone)
		closes = whenClockReaches(start.Add(w.Length), zone)
		if now.Before(closes) && opens.Before(closes) {
			return opens, closes
		}
	}
}

// whenClockReaches returns when a zone's clocks show the date and time that reading has in UTC. If daylight saving skips
// that time, it returns the moment of the jump; time.Date is then an hour early or late.
func whenClockReaches(reading time.Time, zone *time.Location) time.Time {
	at := time.Date(reading.Year(), reading.Month(), reading.Day(), reading.Hour(), reading.Minute(), 0, 0, zone)
	_, offset := at.Zone()
	since, until := at.ZoneBounds()
	switch shown := at.Add(time.Duration(offset) * time.Second); {
	case shown.After(reading):
		return since
	case shown.Before(reading):
		return until
	}
	return at
}

// unwindowedDelay is how long a change may wait in a site without a maintenance window.
const unwindowedDelay = 24 * time.Hour

// Overdue returns a condition if a whole maintenance window has passed since a change became due.
func (s *Input) Overdue(since time.Time) condition.Condition {
	deadline := since.Add(unwindowedDelay)
	if w := s.Window; w.Length > 0 {
		opens, closes := w.next(since)
		if !since.Before(opens) { // only a part of it was left
			_, closes = w.next(closes)
		}
		deadline = closes
	}
	if s.Now.Before(deadline) {
		return condition.Condition{}
	}
	return condition.RevisionOverdue.New("time", deadline.Format(displayTimeLayout))
}
