package membership

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/process"
)

const (
	// pushPullScaleThreshold is up to how many members everything is compared each PushPullInterval.
	pushPullScaleThreshold = 10
	// maxPushPullInterval is how rarely that is in the largest site.
	maxPushPullInterval = time.Hour
)

// scaledPushPullInterval grows with the site, for each comparison names all members: so a node sends and hears as much of them
// in any company.
func (t Timing) scaledPushPullInterval(members int) time.Duration {
	longest := max(t.PushPullInterval, maxPushPullInterval)
	return min(t.PushPullInterval*time.Duration(max(members, pushPullScaleThreshold))/pushPullScaleThreshold, longest)
}

// pushPullLoop looks, now and then, whether a random member knows of others. Memberlist's own way of it costs the more the
// larger the site is.
func (m *Membership) pushPullLoop() {
	for {
		delay := m.cfg.Timing.scaledPushPullInterval(len(m.Alive()))
		if process.Sleep(m.ctx, delay/2+rand.N(delay)) != nil {
			return
		}
		others := slices.DeleteFunc(m.Alive(), func(id peer.ID) bool { return id == m.cfg.Host.ID() })
		if len(others) > 0 {
			// The next one makes up for one that fails; why it did is in the log.
			_, _ = m.list.Join([]string{gossipAddress(others[rand.N(len(others))])})
		}
	}
}
