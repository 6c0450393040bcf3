package node

import (
	"context"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/sanitize"
)

// Supervisor is told how the agent does; systemd is one (sd_notify(3)).
type Supervisor struct {
	// Tell sends lines like "READY=1".
	Tell func(state string)
	// Watchdog is how often "WATCHDOG=1" must be heard at least; 0 for never.
	Watchdog time.Duration
}

func (s Supervisor) tell(state string) {
	if s.Tell != nil {
		s.Tell(state)
	}
}

// watch shows until ctx ends that the agent can still answer: one whose locks hang is silent, and is started anew.
func (s Supervisor) watch(ctx context.Context, answers func()) {
	if s.Watchdog <= 0 {
		return
	}
	s.tell("WATCHDOG=1")                          // what came before may have taken long
	for process.Sleep(ctx, s.Watchdog/2) == nil { // half of the time is what sd_watchdog_enabled(3) recommends
		answers()
		s.tell("WATCHDOG=1")
	}
}

// spellPhase is what the supervisor shows of a phase.
func spellPhase(p api.Phase, reason string) string {
	if reason == "" {
		return string(p)
	}
	return string(p) + ": " + sanitize.Line(reason)
}
