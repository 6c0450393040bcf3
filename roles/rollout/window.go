package rollout

import (
	"slices"
	"time"
)

// Window is when machines may begin to restart: on some days, from some time on. It never interrupts one that has
// begun. The zero value is always open.
type Window struct {
	// Days are those on which it opens, every day if there are none.
	Days []time.Weekday
	// Start is the time of day at which it opens, since midnight by the clock on the wall.
	Start time.Duration
	// Length is for how long it stays open, past midnight too; 0 for always.
	Length time.Duration
	// Zone is the place whose clock counts, nil for UTC.
	Zone *time.Location
}

// nextOpening returns the latest opening that is not after now if the window is open, else the next one.
func (w Window) nextOpening(now time.Time) (at time.Time, open bool) {
	if w.Length <= 0 {
		return now, true
	}
	zone := w.Zone
	if zone == nil {
		zone = time.UTC
	}
	local := now.In(zone)
	for day := -int(w.Length/(24*time.Hour)) - 1; ; day++ {
		// time.Date finds the hour on the wall also on the two days of a year that do not have 24 of them.
		at := time.Date(local.Year(), local.Month(), local.Day()+day, 0, int(w.Start.Minutes()), 0, 0, zone)
		if len(w.Days) > 0 && !slices.Contains(w.Days, at.Weekday()) {
			continue
		}
		if now.Before(at.Add(w.Length)) {
			return at, !now.Before(at)
		}
	}
}
