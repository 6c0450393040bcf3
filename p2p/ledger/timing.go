package ledger

import (
	"time"

	"github.com/muster-edge/muster/p2p/ledger/voter"
)

// Timing holds every duration and threshold of a ledger; DefaultTiming has those of sites.
type Timing struct {
	voter.Timing

	// ProposeAttemptTimeout bounds one try to reach the coordinator and hear its answer; ProposeTimeout all tries of one Propose.
	ProposeAttemptTimeout time.Duration
	ProposeTimeout        time.Duration

	// KeepaliveInterval is how often a silent follower stream says that it lives. A
	// stream silent for twice this and a second is given up.
	KeepaliveInterval time.Duration
	// FollowRetryInterval is the pause before another server is asked (plus up to as much again, at random).
	FollowRetryInterval time.Duration
}

// DefaultTiming suits a site: nodes are on LANs or behind ordinary Internet links, idle bytes cost money, and a new
// coordinator within ten seconds is soon enough because nothing that runs depends on it.
func DefaultTiming() Timing {
	return Timing{
		Timing: voter.DefaultTiming(),

		// Longer than the lease: a coordinator cut off from its quorum finds out, and says so, within it.
		ProposeAttemptTimeout: 4 * time.Second,
		// Longer than nearly every election.
		ProposeTimeout: 15 * time.Second,

		KeepaliveInterval:   15 * time.Second,
		FollowRetryInterval: 500 * time.Millisecond,
	}
}
