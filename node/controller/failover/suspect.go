package failover

import (
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/admin"
)

// maxReadGap limits how much of the time between two reads of a Lease counts as observed. During a longer gap this
// master may have been frozen, along with the only API server.
const maxReadGap = 5 * time.Second

// suspect is a master's record of a node that gossip reports as offline.
type suspect struct {
	// aliveAt is the last sign of life, or the start of the suspicion.
	aliveAt time.Time
	// answers is the result of the last probe.
	answers bool
	// nextCheck is the earliest time of the next probe.
	nextCheck time.Time
	// evicted is set once the stateless pods are evicted. Replacements that are pinned to the node then stay, instead
	// of being evicted in a loop.
	evicted    bool
	conditions condition.List

	renewTime    time.Time // as last read from the Lease
	renewedAt    time.Time // the same by this master's clock, if it has observed the renewal
	readAt       time.Time // zero after a failed read
	leaseIdleFor time.Duration
}

// markAlive records a sign of life.
func (n *suspect) markAlive(now time.Time) {
	n.aliveAt, n.evicted, n.leaseIdleFor = now, false, 0
}

// observeLease records a successful read of the node's Lease.
func (n *suspect) observeLease(status admin.NodeStatus, now time.Time) {
	switch {
	case n.renewTime.IsZero():
		n.renewedAt = status.RenewedAt
	case !status.RenewedAt.Equal(n.renewTime):
		n.markAlive(now)
		n.renewedAt = now
	case !n.readAt.IsZero():
		n.leaseIdleFor += min(now.Sub(n.readAt), maxReadGap)
	}
	n.renewTime, n.readAt = status.RenewedAt, now
}
