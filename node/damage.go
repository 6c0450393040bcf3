package node

import (
	"log/slog"
	"sync/atomic"

	"github.com/muster-edge/muster/internal/durable"
)

// damage is what was found damaged on this node's disk. The agent guesses nothing and overwrites nothing, leaves what
// runs alone, and says so.
type damage struct {
	log     *slog.Logger
	event   func(kind, what, reason string)
	changed func()

	sentence atomic.Value // about the last one, a string; "" once it was mended
}

// note reports a damaged file, and what comes of it, once.
func (d *damage) note(found *durable.CorruptError, means string) {
	sentence := found.Error() + "; " + means
	if d.sentence.Swap(sentence) == sentence {
		return
	}
	d.log.Error("damaged file", "error", found)
	d.event("damaged", found.File, found.Reason)
	d.changed()
}

// said is the sentence about the last one, "" without one.
func (d *damage) said() string {
	sentence, _ := d.sentence.Load().(string)
	return sentence
}
