package coordinator

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// Rollout decides on the coordinator who may restart: which machine takes the site's operating system next, and which one
// has its turn because it asked for it (restart.Turns).
type Rollout struct {
	Ledger site.Proposer
	Event  func(kind, what, reason string)
	Log    *slog.Logger

	watch rollout.StepTimers
	last  time.Time // when watch was last told that time has passed
	entry entry
}

// Run makes the next decisions.
func (r *Rollout) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	if s.LeaderSince.IsZero() { // who has the office next watches anew
		r.watch, r.last = nil, time.Time{}
		return nil, nil
	}
	now := time.Now()
	if r.watch == nil {
		r.watch, r.last = rollout.StepTimers{}, now
		r.entry = entry{opens: kubeletOpens, open: map[string]bool{}}
	}
	view := s.Rollout(now)
	var said []string
	if s.State.Policy.Kubernetes {
		said = r.entry.after(ctx, s.State.Addresses, view)
	}
	view.Timers = r.watch
	r.watch.Advance(view, now.Sub(r.last))
	r.last = now
	made := rollout.Next(view)
	if len(made) == 0 {
		return said, nil
	}
	if s.State.Policy.Kubernetes {
		r.entry.before(ctx, s.State.Addresses, made)
	}
	committed, err := s.CommitRollout(ctx, r.Ledger, made...)
	if err != nil {
		return nil, fmt.Errorf("rollout: %w", err)
	}
	if committed {
		for _, d := range made {
			kind := "rollout"
			if view.State.IsAboutRequest(d) {
				kind = "reboot"
			}
			site.LogDecisions(r.Log, r.Event, kind, d.Describe(view.Name))
			view.State = rollout.Apply(view.State, d)
		}
	}
	return said, nil
}
