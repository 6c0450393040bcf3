package membership

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/process"
)

const (
	// pushPullScaleThreshold is the largest site that syncs its full state every PushPullInterval.
	pushPullScaleThreshold = 10
	// maxPushPullInterval caps the interval in large sites.
	maxPushPullInterval = time.Hour
)

// scaledPushPullInterval returns an interval that grows with the site. Each state sync lists all members, so this keeps
// a node's traffic constant.
func (t Timing) scaledPushPullInterval(members int) time.Duration {
	longest := max(t.PushPullInterval, maxPushPullInterval)
	return min(t.PushPullInterval*time.Duration(max(members, pushPullScaleThreshold))/pushPullScaleThreshold, longest)
}

// pushPullLoop periodically syncs state with a random member. It replaces memberlist's own loop, whose cost grows with
// the site.
func (m *Membership) pushPullLoop() {
	for {
		delay := m.cfg.Timing.scaledPushPullInterval(len(m.Alive()))
		if process.Sleep(m.ctx, delay/2+rand.N(delay)) != nil {
			return
		}
		others := slices.DeleteFunc(m.Alive(), func(id peer.ID) bool { return id == m.cfg.Host.ID() })
		if len(others) > 0 {
			// memberlist logs a failure, and the next round makes up for it.
			_, _ = m.list.Join([]string{gossipAddress(others[rand.N(len(others))])})
		}
	}
}
