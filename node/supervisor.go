package node

import (
	"context"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/sanitize"
)

// Supervisor receives the agent's state, as systemd does with sd_notify(3).
type Supervisor struct {
	// Notify sends lines like "READY=1".
	Notify func(state string)
	// WatchdogTimeout is the maximum interval between "WATCHDOG=1" messages. Zero disables the watchdog.
	WatchdogTimeout time.Duration
}

func (s Supervisor) notify(state string) {
	if s.Notify != nil {
		s.Notify(state)
	}
}

// runWatchdog pings the watchdog until ctx is cancelled. In a deadlocked agent, probe blocks and the supervisor
// restarts the agent.
func (s Supervisor) runWatchdog(ctx context.Context, probe func()) {
	if s.WatchdogTimeout <= 0 {
		return
	}
	s.notify("WATCHDOG=1")                               // startup may have been slow
	for process.Sleep(ctx, s.WatchdogTimeout/2) == nil { // as sd_watchdog_enabled(3) recommends
		probe()
		s.notify("WATCHDOG=1")
	}
}

// formatPhase formats a phase as the supervisor's status line.
func formatPhase(p api.Phase, reason string) string {
	if reason == "" {
		return string(p)
	}
	return string(p) + ": " + sanitize.Line(reason)
}
