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

	watch    rollout.StepTimers
	lastTick time.Time // when watch was last told that time has passed
	ingress  ingressCheck
}

// Run makes the next decisions.
func (r *Rollout) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	if !s.IsCoordinator() { // who has the office next watches anew
		r.watch, r.lastTick = nil, time.Time{}
		return nil, nil
	}
	now := time.Now()
	if r.watch == nil {
		r.watch, r.lastTick = rollout.StepTimers{}, now
		r.ingress = ingressCheck{probe: isKubeletReachable, wasReachable: map[string]bool{}}
	}
	view := s.Rollout(now)
	var warnings []string
	if s.State.Policy.Kubernetes {
		warnings = r.ingress.verify(ctx, s.State.Addresses, view)
	}
	view.Timers = r.watch
	r.watch.Advance(view, now.Sub(r.lastTick))
	r.lastTick = now
	decisions := rollout.Next(view)
	if len(decisions) == 0 {
		return warnings, nil
	}
	if s.State.Policy.Kubernetes {
		r.ingress.recordBaseline(ctx, s.State.Addresses, decisions)
	}
	committed, err := s.CommitRollout(ctx, r.Ledger, decisions...)
	if err != nil {
		return nil, fmt.Errorf("rollout: %w", err)
	}
	if committed {
		for _, d := range decisions {
			kind := "rollout"
			if view.State.IsAboutRequest(d) {
				kind = "reboot"
			}
			site.LogDecisions(r.Log, r.Event, kind, d.Describe(view.Name))
			view.State = rollout.Apply(view.State, d)
		}
	}
	return warnings, nil
}
