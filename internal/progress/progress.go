// Package progress describes how far a long operation is, for the CLI's progress line and the agent's conditions.
package progress

import (
	"fmt"
	"time"
)

const (
	// rateDelay is how long a step must run before its rate is meaningful.
	rateDelay = time.Second
	// stallTimeout is how long a step may make no progress before that is shown instead of its rate.
	stallTimeout = 15 * time.Second
)

// Report is what an operation tells its caller about a step. Done and Total are bytes; Total is 0 while unknown.
type Report struct {
	Step        string
	Done, Total int64
}

// Step is the progress of the current step of an operation. The zero value has no step.
type Step struct {
	Name        string
	Done, Total int64 // bytes; Total is 0 if it is unknown
	Started     time.Time

	initial  int64 // bytes that an earlier run had completed
	advanced time.Time
}

// Update records the progress of a step. A different name starts a new step.
func (s *Step) Update(now time.Time, name string, done, total int64) {
	if name != s.Name {
		*s = Step{Name: name, Started: now, initial: done, advanced: now}
	}
	if done != s.Done {
		s.advanced = now
	}
	s.Done, s.Total = done, total
}

// Describe returns, for example, "unpack  120.0 MiB of 480.0 MiB, 25%, 40.0 MiB/s, 9s left".
func (s Step) Describe(now time.Time) string {
	if s.Done <= 0 {
		return s.Name
	}
	text := s.Name + "  " + FormatBytes(s.Done)
	if s.Total <= 0 {
		return text
	}
	text += fmt.Sprintf(" of %s, %d%%", FormatBytes(s.Total), min(100, s.Done*100/s.Total))
	if stalled := now.Sub(s.advanced); stalled >= stallTimeout && s.Done < s.Total {
		return text + ", stalled for " + FormatDuration(stalled)
	}
	elapsed, transferred := now.Sub(s.Started), s.Done-s.initial
	if elapsed < rateDelay || transferred <= 0 {
		return text
	}
	rate := float64(transferred) / elapsed.Seconds()
	text += fmt.Sprintf(", %s/s", FormatBytes(int64(rate)))
	if remaining := s.Total - s.Done; remaining > 0 {
		text += fmt.Sprintf(", %s left", FormatDuration(time.Duration(float64(remaining)/rate*float64(time.Second))))
	}
	return text
}

// FormatDuration returns "9s", "4m05s" or "2h10m".
func FormatDuration(d time.Duration) string {
	switch d = d.Round(time.Second); {
	case d < time.Minute:
		return fmt.Sprintf("%ds", d/time.Second)
	case d < time.Hour:
		return fmt.Sprintf("%dm%02ds", d/time.Minute, d%time.Minute/time.Second)
	}
	return fmt.Sprintf("%dh%02dm", d/time.Hour, d%time.Hour/time.Minute)
}

// FormatBytes returns a size in KiB, MiB or GiB.
func FormatBytes(n int64) string {
	switch {
	case n >= 1<<30:
		return fmt.Sprintf("%.2f GiB", float64(n)/(1<<30))
	case n >= 1<<20 || n == 0:
		return fmt.Sprintf("%.1f MiB", float64(n)/(1<<20))
	}
	return fmt.Sprintf("%.1f KiB", float64(n)/(1<<10))
}
