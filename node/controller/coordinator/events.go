package coordinator

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// EventEmitter records an event when the rollout changes its phase. It runs only on the coordinator, so that each change
// is reported once. Its state lasts for one term.
type EventEmitter struct {
	controller.Env

	hasRun  bool
	rollout rolloutState // as last reported
}

// rolloutState has no phase while the rollout is in progress, and is zero if there is none.
type rolloutState struct {
	target string
	phase  rollout.Phase
}

// Reconcile implements [controller.Reconciler].
func (e *EventEmitter) Reconcile(_ context.Context, s *site.Snapshot) (controller.Result, error) {
	// Do not report the state that is found at the start of a term: the previous coordinator has already done so.
	e.observeRollout(s, !e.hasRun)
	e.hasRun = true
	return controller.Result{}, nil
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
	kind := "rollout"
	switch report.Phase {
	case rollout.PhaseDone, rollout.PhasePaused:
		state.phase, what = report.Phase, "is "+string(report.Phase)
	case rollout.PhaseHalted:
		state.phase, what = report.Phase, "has halted"
		kind = "site" // a person must act
	}
	if state != e.rollout && !silent {
		e.Event(kind, fmt.Sprintf("the rollout of %s %s", state.target, what),
			report.Conditions.Explain(view.Name).Paragraph(), report.Conditions...)
	}
	e.rollout = state
}
