package memory

import (
	"context"
	"runtime"
	"runtime/debug"
	"time"
)

// releaseInterval is half the interval at which Go collects garbage in an idle process anyway.
const releaseInterval = time.Minute

// ReleasePeriodically returns unused memory to the kernel every minute, until ctx is done. Go would otherwise keep
// enough for the heap to double, which is a fifth of an idle agent's private memory. A lower GOGC saves as much, but
// costs CPU time when the agent is busiest.
func ReleasePeriodically(ctx context.Context) {
	runtime.MemProfileRate = 0 // nothing reads the profile, whose samples would fill a table of 1.4 MB
	ticker := time.NewTicker(releaseInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			debug.FreeOSMemory()
		}
	}
}
