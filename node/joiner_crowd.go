package node

import (
	"context"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// A few nodes without a site all connect to each other, and gossip. In a crowd, each connects only to the seeds (see
// [discovery.Crowd]), so gossip would find most of them dead. The seeds then fetch each node's facts directly, and they
// alone propose a site.

// isCrowded reports whether this node has no site, and knows too many others to connect to them all.
func (a *Agent) isCrowded() bool {
	crowd := a.discovery.Crowd()
	return crowd.Listening || len(crowd.Seeds) > 0
}

// gossipCandidates returns the peers that a node without a site gossips with.
func (a *Agent) gossipCandidates() []peer.ID {
	if a.isCrowded() {
		return nil
	}
	return a.unjoinedPeers()
}

// crowdBlocker returns a condition if this node must not propose a site because of the crowd. A seed waits until it is
// connected to the other seeds, because otherwise each might bootstrap a site with different founders.
func (a *Agent) crowdBlocker() condition.Condition {
	crowd := a.discovery.Crowd()
	self := a.host.ID()
	if crowd.Listening {
		return condition.TypeSiteForming.Pending(
			"Many machines are starting. This node has discovered {present} so far, and is waiting for the others.",
			"present", crowd.Size)
	}
	if len(crowd.Seeds) > 0 && !slices.Contains(crowd.Seeds, self) {
		return condition.FounderLimitReached.New("names", roles.SortedNames(crowd.Seeds, a.nameOf))
	}
	for _, id := range crowd.Seeds {
		if id != self && !a.host.IsConnected(id) {
			return condition.FactsPending.New().About(id.String())
		}
	}
	return condition.Condition{}
}

// liveJoiners returns this node and the other nodes without a site that are alive in gossip. In a crowd, it adds those
// that are connected and have sent their facts; the roll call omits any that have failed since.
func (j *joiner) liveJoiners() []peer.ID {
	all := append(j.gossip.Alive(), j.agent.host.ID())
	if j.agent.isCrowded() {
		for _, id := range j.agent.unjoinedPeers() {
			if _, known := j.agent.factCache.Get(id); known {
				all = append(all, id)
			}
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

const (
	// factRetryInterval is the delay before a peer's facts are requested again, if it had none. factRefreshInterval is
	// the same if it had.
	factRetryInterval   = 500 * time.Millisecond
	factRefreshInterval = 10 * time.Second
)

// collectFacts fetches the facts of the connected nodes in a crowd, until ctx is done.
func (j *joiner) collectFacts(ctx context.Context) {
	a := j.agent
	pulledAt := map[peer.ID]time.Time{}
	for {
		changed := a.host.Changed()
		current := map[peer.ID]time.Time{}
		if a.isCrowded() {
			for _, id := range a.unjoinedPeers() {
				interval := factRetryInterval
				if _, known := a.factCache.Get(id); known {
					interval = factRefreshInterval
				}
				current[id] = pulledAt[id]
				if time.Since(current[id]) >= interval {
					current[id] = time.Now()
					j.gossip.PullFact(id)
				}
			}
		}
		pulledAt = current
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-time.After(factRetryInterval):
		}
	}
}
