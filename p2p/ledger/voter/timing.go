package voter

import (
	"time"

	"github.com/hashicorp/raft"
)

// Timing holds Raft's durations and thresholds. [DefaultTiming] returns the production values.
type Timing struct {
	// HeartbeatTimeout is how long a voter waits for the leader before it requests a pre-vote, randomized up to twice
	// this. Raft sends heartbeats at random intervals between a tenth and a fifth of it.
	HeartbeatTimeout time.Duration
	// ElectionTimeout is how long a candidate waits before it retries, randomized up to twice this. hashicorp/raft
	// requires at least HeartbeatTimeout.
	ElectionTimeout time.Duration
	// LeaderLeaseTimeout is how long a leader may be without quorum before it steps down. It is below HeartbeatTimeout,
	// so that the old leader stops before a new one can start.
	LeaderLeaseTimeout time.Duration
	// CommitInterval is how often an idle leader sends its commit index, randomized up to twice this. The follower
	// stream reports commits immediately, so this is only a fallback.
	CommitInterval time.Duration
	// RPCTimeout limits one Raft RPC.
	RPCTimeout time.Duration

	// SnapshotInterval is how often Raft checks whether SnapshotThreshold entries have accumulated since the last
	// snapshot. After a snapshot it keeps TrailingLogs entries for voters that were briefly offline.
	SnapshotInterval  time.Duration
	SnapshotThreshold uint64
	TrailingLogs      uint64
}

// DefaultTiming suits nodes on a LAN or on ordinary Internet links, where idle traffic costs money. Electing a
// coordinator within ten seconds is fast enough, because running workloads do not depend on it.
func DefaultTiming() Timing {
	return Timing{
		// 3 s gives a heartbeat every 0.3 to 0.6 s: about 2 per second and voter, each of about 60 bytes plus as much
		// in headers (see delta.go). An election needs a majority that has lost the leader, which takes 3 to 9 s (p95
		// about 8).
		HeartbeatTimeout: 3 * time.Second,
		ElectionTimeout:  3 * time.Second,
		// The leader steps down only after four lost heartbeats.
		LeaderLeaseTimeout: 2500 * time.Millisecond,
		CommitInterval:     5 * time.Second,
		RPCTimeout:         3 * time.Second,

		SnapshotInterval:  2 * time.Minute,
		SnapshotThreshold: 1024,
		TrailingLogs:      256,
	}
}

func (t Timing) raftConfig(self raft.ServerID) *raft.Config {
	c := raft.DefaultConfig()
	c.LocalID = self
	c.HeartbeatTimeout = t.HeartbeatTimeout + campaignOffset // until Campaign
	c.ElectionTimeout = t.ElectionTimeout + campaignOffset
	c.LeaderLeaseTimeout = t.LeaderLeaseTimeout
	c.CommitTimeout = t.CommitInterval
	c.SnapshotInterval = t.SnapshotInterval
	c.SnapshotThreshold = t.SnapshotThreshold
	c.TrailingLogs = t.TrailingLogs
	c.NoLegacyTelemetry = true
	c.ShutdownOnRemove = false // only Close shuts Raft down; see doRequest
	return c
}
