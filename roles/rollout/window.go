package rollout

import (
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
)

// Window is a maintenance window in which restarts may begin. It never interrupts a restart in progress. The zero value
// is always open.
type Window struct {
	// Days lists the days on which it opens. Empty means every day.
	Days []time.Weekday
	// Start is the local time of day at which it opens, as an offset from midnight.
	Start time.Duration
	// Length is how long it stays open, possibly past midnight. 0 means always.
	Length time.Duration
	// Zone is the time zone, or nil for UTC.
	Zone *time.Location
}

// nextOpening returns the start of the current window if it is open, and otherwise the start of the next.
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
		// time.Date yields the right local time even on days with a daylight saving change.
		at := time.Date(local.Year(), local.Month(), local.Day()+day, 0, int(w.Start.Minutes()), 0, 0, zone)
		if len(w.Days) > 0 && !slices.Contains(w.Days, at.Weekday()) {
			continue
		}
		if now.Before(at.Add(w.Length)) {
			return at, !now.Before(at)
		}
	}
}

// unwindowedDelay is how long a change may wait in a site without a maintenance window.
const unwindowedDelay = 24 * time.Hour

// Overdue returns a condition if a whole maintenance window has passed since a change became due.
func (s *Input) Overdue(since time.Time) condition.Condition {
	deadline := since.Add(unwindowedDelay)
	if w := s.Window; w.Length > 0 {
		opening, isOpen := w.nextOpening(since)
		if isOpen { // only a part of it was left
			opening, _ = w.nextOpening(opening.Add(w.Length))
		}
		deadline = opening.Add(w.Length)
	}
	if s.Now.Before(deadline) {
		return condition.Condition{}
	}
	return condition.RevisionOverdue.New("time", deadline.Format(displayTimeLayout))
}

// Deferral returns why no planned reboot may begin now: the site is paused, or its maintenance window is closed.
func (s *Input) Deferral() condition.Condition {
	if _, paused := s.activeHold(""); paused {
		return condition.WaitingForResume.New()
	}
	return s.windowBlocker()
}

func (s *Input) windowBlocker() condition.Condition {
	if at, open := s.Window.nextOpening(s.Now); !open {
		return condition.WaitingForWindow.New("time", at.Format(displayTimeLayout))
	}
	return condition.Condition{}
}

// targetWindowBlocker returns a condition while the rollout waits for the window. A rollback does not, because it repairs
// the site.
func (s *Input) targetWindowBlocker() condition.Condition {
	isConfigured := s.State.isFrom(OriginCloudConfig) || s.Values != s.State.Application.Good.Values
	isUrgent := s.State.Target.Now || (s.ConfigurationNow && isConfigured)
	if isUrgent || s.State.Undo {
		return condition.Condition{}
	}
	return s.windowBlocker()
}

// requestDeferral is [Input.Deferral] for a node's request, or the node's own postponement. A restart of K3s or of the
// agent stops no pod, and may renew a certificate or a token, so it never waits.
func (s *Input) requestDeferral(m *Machine) condition.Condition {
	reboots := m.Request.Kind == KindReboot || (m.Request.Kind == KindConfiguration && m.Configuration.Reboots)
	isUrgent := m.Request.Now || (s.ConfigurationNow && s.requestsSiteConfiguration(m))
	switch {
	case !reboots:
		return condition.Condition{}
	case isUrgent:
		return m.Postponement
	}
	return condition.First(m.Postponement, s.Deferral())
}
