package coordinator

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// offlineEventDelay is for how long a machine may be away before that is news. One that restarts into another image is back
// before, mostly.
const offlineEventDelay = 5 * time.Minute

// EventEmitter says in the coordinator's events what people want to hear of a site: which machines are missing or stuck, which
// are back, how the rollout goes. The coordinator alone says it, so it is said once.
type EventEmitter struct {
	Name  func(roles.NodeID) string
	Event func(kind, what, reason string)

	// machines and rollout are what was last said, "" while all is well. machines is nil without the office.
	machines map[roles.NodeID]string
	rollout  string
}

// Run says what is new. What a coordinator finds in its first look its predecessor has said.
func (e *EventEmitter) Run(_ context.Context, s *site.Snapshot) ([]string, error) {
	if !s.IsCoordinator() {
		e.machines = nil
		return nil, nil
	}
	first := e.machines == nil
	if first {
		e.machines = map[roles.NodeID]string{}
	}
	now := time.Now()
	health := s.Health(now)
	for _, m := range s.State.Members {
		h := health[m.ID]
		if m.Removed || !h.Alive && h.DeadFor < offlineEventDelay {
			continue // nobody misses it, or not yet
		}
		f, _ := s.Facts(m.ID)
		what, reason := "", ""
		switch {
		case !h.Alive:
			what = fmt.Sprintf("has not been seen for %s", offlineEventDelay)
		case f.Phase == api.PhaseBlocked:
			what, reason = "cannot go on by itself", f.Condition.String()
		}
		if e.machines[m.ID] != what && !first {
			e.Event("site", e.Name(m.ID)+" "+cmp.Or(what, "is back"), reason)
		}
		e.machines[m.ID] = what
	}
	what, reason := "", ""
	if target := s.RolloutState.Target; target.Digest != "" {
		report := rollout.Status(s.Rollout(now))
		what, reason = "is under way", report.Reason
		switch report.Phase {
		case rollout.PhaseDone, rollout.PhasePaused:
			what = "is " + string(report.Phase)
		case rollout.PhaseHalted:
			what = "has halted"
		}
		what = fmt.Sprintf("the rollout of %s %s", cmp.Or(target.Version, target.Digest), what)
	}
	if what != e.rollout && what != "" && !first {
		e.Event("site", what, reason)
	}
	e.rollout = what
	return nil, nil
}
