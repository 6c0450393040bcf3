package node

import (
	"log/slog"
	"sync/atomic"

	"github.com/muster-edge/muster/internal/durable"
)

// corruptionReporter is what was found damaged on this node's disk. The agent guesses nothing and overwrites nothing, leaves what
// runs alone, and says so.
type corruptionReporter struct {
	log     *slog.Logger
	event   func(kind, what, reason string)
	changed func()

	last atomic.Value // about the last one, a string; "" once it was mended
}

// report reports a damaged file, and what comes of it, once.
func (r *corruptionReporter) report(corrupt *durable.CorruptError, consequence string) {
	msg := corrupt.Error() + "; " + consequence
	if r.last.Swap(msg) == msg {
		return
	}
	r.log.Error("damaged file", "error", corrupt)
	r.event("damaged", corrupt.File, corrupt.Reason)
	r.changed()
}

// message is the sentence about the last one, "" without one.
func (r *corruptionReporter) message() string {
	msg, _ := r.last.Load().(string)
	return msg
}
