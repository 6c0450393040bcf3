package ledger

import (
	"time"

	"github.com/muster-edge/muster/p2p/ledger/voter"
)

// Timing holds all durations and thresholds of a ledger. [DefaultTiming] returns the production values.
type Timing struct {
	voter.Timing

	// ProposeAttemptTimeout limits one request to the coordinator, and ProposeTimeout all attempts of one Propose.
	ProposeAttemptTimeout time.Duration
	ProposeTimeout        time.Duration

	// KeepaliveInterval is how often an idle follower stream sends a status. A stream times out after twice this plus
	// one second.
	KeepaliveInterval time.Duration
	// FollowRetryInterval is the delay before trying another server, plus up to 100% jitter.
	FollowRetryInterval time.Duration
}

// DefaultTiming suits nodes on a LAN or on ordinary Internet links, where idle traffic costs money. Electing a
// coordinator within ten seconds is fast enough, because running workloads do not depend on it.
func DefaultTiming() Timing {
	return Timing{
		Timing: voter.DefaultTiming(),

		// Longer than the leader lease, so that a partitioned coordinator steps down and reports it in time.
		ProposeAttemptTimeout: 4 * time.Second,
		// Longer than nearly every election.
		ProposeTimeout: 15 * time.Second,

		KeepaliveInterval:   15 * time.Second,
		FollowRetryInterval: 500 * time.Millisecond,
	}
}
