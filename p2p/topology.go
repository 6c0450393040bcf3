package p2p

import (
	"slices"

	"github.com/libp2p/go-libp2p/core/peer"
)

const (
	// MaxFullMeshSize is the largest site in which all members stay connected to each other.
	MaxFullMeshSize = 8
	// MinHubs is enough for members to reach each other while one hub's failure is still undetected.
	MinHubs = 3
	// ringRadius is the number of neighbours on each side of the ring.
	ringRadius = 2
)

// Topology defines which members of a site stay connected. It is derived from the ledger alone, so both ends of a
// connection agree; otherwise one would keep closing what the other dials.
//
// Hubs are connected to every member. They are the masters, plus the first workers if there are fewer than three
// masters. The other members form a ring ordered by ID, each connected to two on either side, so that they can
// reconnect if all hubs fail at once. With three hubs, a worker has 7 connections whether the site has 10 nodes or
// 1000.
//
// A nil *Topology has no indirect peers.
type Topology struct {
	isHub      bool
	hubs       []peer.ID
	ring       []peer.ID
	neighbours []peer.ID
	indirect   map[peer.ID]bool // has an entry for each other member of the ring, if this node is in it
}

// NewTopology returns the topology as seen from self. If self is not a member, no peer is indirect.
func NewTopology(self peer.ID, members, masters []peer.ID) *Topology {
	t := &Topology{isHub: slices.Contains(masters, self), indirect: map[peer.ID]bool{}}
	if len(members) <= MaxFullMeshSize || !slices.Contains(members, self) {
		return t
	}
	members = slices.Sorted(slices.Values(members))
	var ring []peer.ID
	for _, p := range members {
		if slices.Contains(masters, p) {
			t.hubs = append(t.hubs, p)
		} else {
			ring = append(ring, p)
		}
	}
	missing := min(max(MinHubs-len(t.hubs), 0), len(ring))
	t.hubs, ring = append(t.hubs, ring[:missing]...), ring[missing:]
	pos := slices.Index(ring, self)
	if t.isHub = pos < 0; t.isHub {
		return t
	}
	t.ring, t.neighbours = ring, slices.Clone(t.hubs)
	for i, p := range ring {
		distance := min((i-pos+len(ring))%len(ring), (pos-i+len(ring))%len(ring))
		switch {
		case distance > ringRadius:
			t.indirect[p] = true
		case distance > 0:
			t.indirect[p], t.neighbours = false, append(t.neighbours, p)
		}
	}
	return t
}

// IsIndirect reports whether p is a member that this node reaches through a hub. It returns false for non-members.
func (t *Topology) IsIndirect(p peer.ID) bool { return t != nil && t.indirect[p] }

// SharesRing reports whether this node and p are different members of the ring. They can reach each other through a hub,
// even if they are neighbours.
func (t *Topology) SharesRing(p peer.ID) bool {
	if t == nil {
		return false
	}
	_, inRing := t.indirect[p]
	return inRing
}

// IsHub reports whether this node is a hub or, in a full mesh, a master.
func (t *Topology) IsHub() bool { return t != nil && t.isHub }

// Ring returns the members that are not hubs, sorted by ID. While no hub responds, the first reachable ones substitute
// for them. It returns nil on a hub and in a full mesh.
func (t *Topology) Ring() []peer.ID {
	if t == nil {
		return nil
	}
	return t.ring
}

// Hubs returns the members that forward packets to indirect peers. A full mesh has none.
func (t *Topology) Hubs() []peer.ID {
	if t == nil {
		return nil
	}
	return t.hubs
}

// Neighbours returns the members that this node stays connected to. It returns nil on a hub and in a full mesh.
func (t *Topology) Neighbours() []peer.ID {
	if t == nil {
		return nil
	}
	return t.neighbours
}
