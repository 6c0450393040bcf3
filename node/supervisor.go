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
	// Notify sends lines like "READY=1".
	Notify func(state string)
	// WatchdogTimeout is how often "WATCHDOG=1" must be heard at least; 0 for never.
	WatchdogTimeout time.Duration
}

func (s Supervisor) notify(state string) {
	if s.Notify != nil {
		s.Notify(state)
	}
}

// runWatchdog shows until ctx ends that the agent can still answer: one whose locks hang is silent, and is started anew.
func (s Supervisor) runWatchdog(ctx context.Context, probe func()) {
	if s.WatchdogTimeout <= 0 {
		return
	}
	s.notify("WATCHDOG=1")                               // what came before may have taken long
	for process.Sleep(ctx, s.WatchdogTimeout/2) == nil { // half of the time is what sd_watchdog_enabled(3) recommends
		probe()
		s.notify("WATCHDOG=1")
	}
}

// formatPhase is what the supervisor shows of a phase.
func formatPhase(p api.Phase, reason string) string {
	if reason == "" {
		return string(p)
	}
	return string(p) + ": " + sanitize.Line(reason)
}
