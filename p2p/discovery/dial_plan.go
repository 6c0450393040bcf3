package discovery

import (
	"cmp"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/backoff"
	"github.com/muster-edge/muster/p2p"
)

// This file decides which peers are dialled, and by which end. A few nodes simply all dial each other. In a crowd, that
// would take N² handshakes just when every machine is busy booting.

const (
	// MaxUncrowded is the largest number of nodes without a site that all connect to each other.
	MaxUncrowded = 5
	// SeedCount is how many of a larger number connect to all others, and bootstrap the site.
	SeedCount = p2p.MinHubs

	// A starting node in a crowd listens until it has discovered no peer for listenQuiet, or for maxListen in total.
	// Otherwise it would dial seeds that the next announcement replaces. Peers answer a query within listenQuiet.
	listenQuiet = mdnsMinGap + 2*mdnsJitter
	maxListen   = 15 * time.Second
	// seedDialInterval spaces out the nodes that dial the seeds, because they all stop listening at the same time.
	seedDialInterval = 25 * time.Millisecond

	// tiebreakDelay delays the side with the greater ID, so that simultaneous discovery creates one connection instead
	// of two.
	tiebreakDelay = 400 * time.Millisecond
	// backupDialDelay replaces tiebreakDelay in a crowd, where a handshake may take seconds.
	backupDialDelay = 10 * time.Second
	// ringDialDelay lets the ring settle, because each new member changes the neighbours of four others.
	ringDialDelay = 5 * time.Second

	// hubLossTimeout is how long a node waits without a connected hub before it dials substitutes.
	hubLossTimeout = 5 * time.Second
)

// dialMode is the reason to dial a target.
type dialMode int

const (
	dialNever  dialMode = iota
	dialMutual          // both ends dial, the one with the greater ID a moment later
	dialNow             // a hub, or a peer that a recovery needs
	dialSeed            // a seed, from a node that is not one
	dialRing            // a neighbour in the ring, from the end with the smaller ID
	dialBackup          // the other end should dial, but may be unable to
	dialSpare           // a peer outside the topology, within the dial budget
)

// Crowd describes the other nodes, as seen by a node without a site.
type Crowd struct {
	// Size is the number of known nodes, including this one.
	Size int
	// Listening is set while this node dials no seeds, because it is still discovering nodes.
	Listening bool
	// Seeds are the nodes that connect to all others, and may include this one. There are none if Size is at most
	// MaxUncrowded.
	Seeds []peer.ID
}

// dialPlan is the input for choosing each target's dialMode.
type dialPlan struct {
	topology *p2p.Topology
	isMember bool // this node has a site
	crowd    Crowd
	crowded  bool
	hubless  bool
	picked   []*dialTarget // the seeds of a node without a site, or the substitutes for a member's hubs
	position int           // this node's position in the order of ranks
	validFor time.Duration // after this, time alone changes the plan
}

// planLocked returns the current plan.
func (d *dialer) planLocked(now time.Time, topology *p2p.Topology, rank Rank) dialPlan {
	self := &dialTarget{id: d.host.ID(), rank: rank, connected: true}
	ranked := []*dialTarget{self}
	for _, t := range d.targets {
		if t.bootstrap == nil {
			ranked = append(ranked, t)
		}
	}
	slices.SortFunc(ranked, compareTargets)
	reachable := reachableIDs(ranked)
	p := dialPlan{
		topology: topology, isMember: rank <= RankMember, crowd: Crowd{Size: len(reachable)},
		position: slices.Index(ranked, self), validFor: dialerResyncInterval,
	}
	if p.isMember {
		p.crowded = len(reachable) > p2p.MaxFullMeshSize
		d.pickSubstitutesLocked(&p, now)
		return p
	}
	p.crowded = len(reachable) > MaxUncrowded
	listenFor := min(listenQuiet-now.Sub(d.lastDiscovery), maxListen-now.Sub(d.firstDiscovery))
	switch {
	case listenFor > 0 && (p.crowded || d.crowdReported):
		p.crowded = true
		p.crowd.Listening = true
		p.validFor = listenFor
		p.picked = pickHubs(slices.DeleteFunc(ranked, func(t *dialTarget) bool { return t.rank != RankHub }), SeedCount)
	case p.crowded:
		p.crowd.Seeds = reachable[:SeedCount]
		p.picked = pickHubs(ranked, SeedCount)
	}
	return p
}

// pickSubstitutesLocked chooses the members that stand in for the hubs while none of those responds.
func (d *dialer) pickSubstitutesLocked(p *dialPlan, now time.Time) {
	hubs := p.topology.Hubs()
	p.hubless = now.Before(d.substitutesUntil)
	if len(hubs) == 0 { // a full mesh; start the timeout only once the site has hubs
		d.hubsLostAt = time.Time{}
		p.hubless = true
		return
	}
	if slices.Contains(hubs, d.host.ID()) || slices.ContainsFunc(hubs, d.host.IsConnected) {
		d.hubsLostAt = time.Time{}
	} else {
		d.hubsLostAt = cmp.Or(d.hubsLostAt, now)
		if wait := hubLossTimeout - now.Sub(d.hubsLostAt); wait > 0 {
			p.validFor = wait
		} else {
			p.hubless = true
		}
	}
	if !p.hubless {
		return
	}
	var ring []*dialTarget
	for _, id := range p.topology.Ring() {
		if t := d.targets["peer "+string(id)]; t != nil {
			ring = append(ring, t)
		} else if id == d.host.ID() {
			ring = append(ring, &dialTarget{id: id, connected: true})
		}
	}
	p.picked = pickHubs(ring, p2p.MinHubs)
}

// mode returns why self dials t.
func (p *dialPlan) mode(self peer.ID, t *dialTarget, now time.Time) dialMode {
	switch {
	case t.bootstrap != nil:
		return dialMutual
	case !p.isMember:
		return p.joinerMode(self, t)
	case !t.priority:
		return p.nonMemberMode(t)
	}
	hubs := p.topology.Hubs()
	selfIsHub := slices.Contains(hubs, self)
	peerIsHub := slices.Contains(hubs, t.id)
	switch {
	case selfIsHub && !peerIsHub:
		return dialBackup
	case selfIsHub || len(hubs) == 0:
		return dialMutual
	case peerIsHub || now.Before(t.urgentUntil):
		return dialNow
	case now.Before(t.requestedUntil):
		return dialSpare
	case !p.topology.IsIndirect(t.id) && self < t.id:
		return dialRing
	case !p.topology.IsIndirect(t.id):
		return dialBackup
	case slices.Contains(p.picked, t):
		return dialSpare
	}
	return dialNever
}

// joinerMode returns why a node without a site dials t.
func (p *dialPlan) joinerMode(self peer.ID, t *dialTarget) dialMode {
	switch {
	case !p.crowded:
		return dialMutual
	case t.rank == RankRelay:
		return dialSpare // it may be the only way to the seeds
	case !slices.Contains(p.picked, t):
		return dialNever
	case t.rank == RankHub:
		return dialNow
	case slices.Contains(p.crowd.Seeds, self):
		return dialMutual
	}
	return dialSeed
}

// nonMemberMode returns why a member dials t, which is a joining node, a mesh relay or a node of another site.
func (p *dialPlan) nonMemberMode(t *dialTarget) dialMode {
	switch {
	case !p.crowded:
		return dialMutual
	case p.topology.IsHub():
		return dialBackup // only masters verify links, and only connected sites detect a conflict
	case p.hubless && t.persistent:
		return dialSpare // a peer from the address book may be a relay that leads to the hubs
	}
	return dialNever
}

// delay returns how long self waits before its first dial of t.
func (p *dialPlan) delay(self peer.ID, t *dialTarget) time.Duration {
	switch {
	case t.mode == dialMutual && t.id != "" && self > t.id:
		return backoff.Jitter(tiebreakDelay)
	case t.mode == dialSeed:
		return time.Duration(p.position) * seedDialInterval
	case t.mode == dialRing:
		return backoff.Jitter(ringDialDelay)
	case t.mode == dialBackup:
		return backupDialDelay
	}
	return 0
}
