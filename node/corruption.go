package node

import (
	"sync/atomic"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/controller"
)

// corruptionReporter holds the condition for a corrupt state file. The agent never repairs or overwrites such a file.
type corruptionReporter struct {
	controller.Env

	last atomic.Pointer[condition.Condition] // nil while no file is corrupt
}

// report sets the condition for a corrupt file. It logs each one once.
func (r *corruptionReporter) report(corrupt *durable.CorruptError, c condition.Condition) {
	if previous := r.last.Swap(&c); previous != nil && previous.Equal(c) {
		return
	}
	r.Log.Error("corrupt state file", "error", corrupt)
	r.Event("state-corrupt", "state file "+corrupt.File+" is corrupt", corrupt.Reason, c)
	r.Changed()
}

// get returns the last reported condition, or zero.
func (r *corruptionReporter) get() condition.Condition {
	if c := r.last.Load(); c != nil {
		return *c
	}
	return condition.Condition{}
}
