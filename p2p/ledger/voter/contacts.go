package voter

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// contactTracker are what Raft notices of the other voters.
type contactTracker struct {
	observations chan raft.Observation
	observer     *raft.Observer

	mu              sync.Mutex
	unreachable     map[raft.ServerID]time.Time // voters that miss heartbeats: last contact
	leaderlessSince time.Time                   // since when no coordinator is known, zero while one is
}

func newContactTracker() *contactTracker {
	c := &contactTracker{
		observations: make(chan raft.Observation, 64), unreachable: map[raft.ServerID]time.Time{}, leaderlessSince: time.Now(),
	}
	c.observer = raft.NewObserver(c.observations, false, func(o *raft.Observation) bool {
		switch o.Data.(type) {
		case raft.LeaderObservation, raft.FailedHeartbeatObservation, raft.ResumedHeartbeatObservation:
			return true
		}
		return false
	})
	return c
}

func (c *contactTracker) watch(ctx context.Context, changed func()) {
	for {
		select {
		case <-ctx.Done():
			return
		case o := <-c.observations:
			c.observe(o.Data)
			changed()
		}
	}
}

func (c *contactTracker) observe(observation any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch o := observation.(type) {
	case raft.LeaderObservation:
		clear(c.unreachable)
		c.leaderlessSince = time.Time{}
		if o.LeaderID == "" {
			c.leaderlessSince = time.Now()
		}
	case raft.FailedHeartbeatObservation:
		c.unreachable[o.PeerID] = o.LastContact
	case raft.ResumedHeartbeatObservation:
		delete(c.unreachable, o.PeerID)
	}
}

// unreachableVoters returns the voters that the coordinator misses, with the time of their last answer.
func (c *contactTracker) unreachableVoters() map[raft.ServerID]time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.unreachable)
}

// reset is for a voter that Raft begins anew to miss.
func (c *contactTracker) reset(id raft.ServerID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.unreachable, id)
}

// leaderlessFor is for how long none has been known, 0 while one is.
func (c *contactTracker) leaderlessFor() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.leaderlessSince.IsZero() {
		return 0
	}
	return time.Since(c.leaderlessSince)
}
