package membership

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/muster-edge/muster/internal/notify"
)

// emptyGossipRound is the space that memberlist offers its delegate in a gossip round for which it has no messages of
// its own: a packet, less the header of a compound. It offers less when it fills up a ping or an ack.
const emptyGossipRound = maxGossipPacket - 2

// activity records the events after which memberlist may have something to gossip. The zero value is ready to use.
type activity struct {
	changed notify.Notifier

	mu   sync.Mutex
	last time.Time
}

func (a *activity) record() {
	a.mu.Lock()
	a.last = time.Now()
	a.mu.Unlock()
	a.changed.Notify()
}

// recordPacket records a sent or received packet, unless it is a bare ping or ack. memberlist adds its queued messages
// to those, so the next probe would also reveal a message that no event has announced.
func (a *activity) recordPacket(packet []byte) {
	if len(packet) >= checksumSize && packet[0] == typeChecksum {
		packet = packet[checksumSize:]
	}
	isProbe := len(packet) > 0 && (packet[0] == typePing || packet[0] == typeAck)
	if !isProbe {
		a.record()
	}
}

// Write records a line of memberlist's log, which is its only notice that a probe has failed.
func (a *activity) Write(line []byte) (int, error) {
	a.record()
	return len(line), nil
}

// wait blocks until the next event or until ctx is done, unless the last event is more recent than linger.
func (a *activity) wait(ctx context.Context, linger time.Duration) {
	changed := a.changed.Changed()
	a.mu.Lock()
	isRecent := time.Since(a.last) < linger
	a.mu.Unlock()
	if isRecent {
		return
	}
	select {
	case <-changed:
	case <-ctx.Done():
	}
}

// pausingDelegate pauses memberlist's gossip rounds while there is nothing to gossip. Their ticker would otherwise
// cause half of an idle agent's wake-ups, and memberlist cannot stop it.
//
// The delegate blocks the goroutine that runs the rounds, which holds no lock at that point. A ticker that nobody waits
// for costs nothing, and has a tick ready when the pause ends, so the pause delays no message. Probes run in another
// goroutine.
type pausingDelegate struct {
	memberlist.Delegate

	ctx      context.Context
	activity *activity
	// linger is how long the rounds continue after an event, because memberlist handles packets asynchronously.
	linger time.Duration
}

func (d pausingDelegate) GetBroadcasts(overhead, limit int) [][]byte {
	messages := d.Delegate.GetBroadcasts(overhead, limit)
	if len(messages) == 0 && limit == emptyGossipRound {
		d.activity.wait(d.ctx, d.linger)
	}
	return messages
}

// MergeRemoteState is called after a state sync, whose news memberlist gossips.
func (d pausingDelegate) MergeRemoteState(state []byte, isJoin bool) {
	d.activity.record()
	d.Delegate.MergeRemoteState(state, isJoin)
}
