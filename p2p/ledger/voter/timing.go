package voter

import (
	"time"

	"github.com/hashicorp/raft"
)

// Timing holds the durations and thresholds of Raft; DefaultTiming has those of sites.
type Timing struct {
	// HeartbeatTimeout: a voter that heard nothing from the coordinator for
	// this long (drawn between once and twice) asks for a pre-vote. Raft sends
	// a heartbeat at random between a tenth and a fifth of it.
	HeartbeatTimeout time.Duration
	// ElectionTimeout: a candidate without a majority tries again after once to
	// twice this. Not below HeartbeatTimeout (a rule of hashicorp/raft).
	ElectionTimeout time.Duration
	// LeaderLeaseTimeout: a coordinator that did not reach a quorum for this long
	// steps down. Below HeartbeatTimeout, so that the old one has stopped
	// deciding before a new one can start.
	LeaderLeaseTimeout time.Duration
	// CommitInterval: how often Raft itself tells voters, unasked, how far the
	// log is committed (once to twice this). They hear it at once on the
	// follower stream, so this is only the way for a stream that is broken.
	CommitInterval time.Duration
	// RPCTimeout bounds one Raft message and its answer.
	RPCTimeout time.Duration

	// SnapshotInterval is how often Raft looks whether SnapshotThreshold
	// commands have come since the last snapshot; TrailingLogs commands stay in
	// its log then, for voters that were away for a moment.
	SnapshotInterval  time.Duration
	SnapshotThreshold uint64
	TrailingLogs      uint64
}

// DefaultTiming suits a site: nodes are on LANs or behind ordinary Internet links, idle bytes cost money, and a new
// coordinator within ten seconds is soon enough because nothing that runs depends on it.
func DefaultTiming() Timing {
	return Timing{
		// 3 s: heartbeats each 0.3 to 0.6 s, about 2 per second and voter of
		// some 60 bytes and as many of headers (see delta.go). The vote needs a
		// majority that has lost the coordinator: 3 to 9 s, p95 about 8.
		HeartbeatTimeout: 3 * time.Second,
		ElectionTimeout:  3 * time.Second,
		// Four heartbeats may get lost before a coordinator steps down.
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
	c.ShutdownOnRemove = false // only Close ends Raft: see doRequest
	return c
}
