package coordinator

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// offlineEventDelay is how long a node must be offline before an event is recorded. A reboot into a new image is
// usually shorter.
const offlineEventDelay = 5 * time.Minute

// EventEmitter records an event when a node goes offline, is blocked or returns, and when the rollout changes its
// phase. It runs only on the coordinator, so that each change is reported once. Its state lasts for one term.
type EventEmitter struct {
	controller.Env

	nodes   map[roles.NodeID]nodeState // as last reported
	rollout rolloutState
}

type nodeState int

const (
	nodeOnline nodeState = iota
	nodeOffline
	nodeBlocked
)

// rolloutState has no phase while the rollout is in progress, and is zero if there is none.
type rolloutState struct {
	target string
	phase  rollout.Phase
}

// Reconcile implements [controller.Reconciler].
func (e *EventEmitter) Reconcile(_ context.Context, s *site.Snapshot) (controller.Result, error) {
	// Do not report the state that is found at the start of a term: the previous coordinator has already done so.
	newTerm := e.nodes == nil
	if newTerm {
		e.nodes = map[roles.NodeID]nodeState{}
	}
	e.observeNodes(s, newTerm)
	e.observeRollout(s, newTerm)
	return controller.Result{}, nil
}

func (e *EventEmitter) observeNodes(s *site.Snapshot, silent bool) {
	health := s.Health(time.Now())
	for _, m := range s.State.Members {
		h := health[m.ID]
		if m.Removed || (!h.Alive && h.DeadFor < offlineEventDelay) {
			continue
		}
		f, _ := s.Facts(m.ID)
		state, what, reason := nodeOnline, "is back online", ""
		var cause condition.Condition
		switch {
		case !h.Alive:
			state, what = nodeOffline, "has been unreachable for "+condition.FormatDuration(offlineEventDelay)
			cause = h.Absence(m.ID)
		case f.Phase == api.PhaseBlocked:
			state, what, reason = nodeBlocked, "is blocked", f.Condition.Report(e.Names()).Text()
			// Not the node's own condition: receivers match on type and severity, which a worker must not choose.
			cause = condition.PhaseBlocked.New()
		}
		if state != e.nodes[m.ID] && !silent {
			e.Event("site", e.NodeName(m.ID)+" "+what, reason, cause.About(string(m.ID)).List()...)
		}
		e.nodes[m.ID] = state
	}
}

func (e *EventEmitter) observeRollout(s *site.Snapshot, silent bool) {
	target := s.RolloutState.Target
	if target.Digest == "" {
		e.rollout = rolloutState{}
		return
	}
	view := s.Rollout(time.Now())
	report := rollout.Status(view)
	state, what := rolloutState{target: cmp.Or(target.Version, target.Digest)}, "is in progress"
	switch report.Phase {
	case rollout.PhaseDone, rollout.PhasePaused:
		state.phase, what = report.Phase, "is "+string(report.Phase)
	case rollout.PhaseHalted:
		state.phase, what = report.Phase, "has halted"
	}
	if state != e.rollout && !silent {
		e.Event("site", fmt.Sprintf("the rollout of %s %s", state.target, what),
			report.Conditions.Explain(view.Name).Paragraph(), report.Conditions...)
	}
	e.rollout = state
}
