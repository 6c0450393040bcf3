package p2p

import (
	"slices"

	"github.com/libp2p/go-libp2p/core/peer"
)

const (
	// maxFullMeshSize is up to how many members everybody stays connected to everybody.
	maxFullMeshSize = 8
	// minHubs are enough that the others find a way to each other while one hub is dead and nobody has noticed yet.
	minHubs = 3
	// ringRadius is how many neighbours a member has on each side of the circle.
	ringRadius = 2
)

// Topology says who of a site's members stay connected to each other. It follows from the decisions alone, so the two
// ends of a connection agree about it: else one would close what the other dials, for ever.
//
// The hubs are connected to everybody: the masters, and the first workers where there are fewer than three masters. The
// others stand in a circle, in the order of their IDs, and each is connected to two on either side: those find each
// other again when all hubs die at once. So a worker has 7 connections in a site of 10 and in one of 1000.
//
// A nil *Neighbours knows of nobody that is far.
type Topology struct {
	hubs       []peer.ID
	neighbours []peer.ID
	indirect   map[peer.ID]bool
}

// NewTopology returns those of self, for whom nobody is far if it is no member.
func NewTopology(self peer.ID, members, masters []peer.ID) *Topology {
	t := &Topology{indirect: map[peer.ID]bool{}}
	if len(members) <= maxFullMeshSize || !slices.Contains(members, self) {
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
	missing := min(max(minHubs-len(t.hubs), 0), len(ring))
	t.hubs, ring = append(t.hubs, ring[:missing]...), ring[missing:]
	pos := slices.Index(ring, self)
	if pos < 0 {
		return t // a hub
	}
	t.neighbours = slices.Clone(t.hubs)
	for i, p := range ring {
		distance := min((i-pos+len(ring))%len(ring), (pos-i+len(ring))%len(ring))
		switch {
		case distance > ringRadius:
			t.indirect[p] = true
		case distance > 0:
			t.neighbours = append(t.neighbours, p)
		}
	}
	return t
}

// IsIndirect tells whether a peer is a member that this node talks to through a hub. Strangers, newcomers and members of
// other sites are not.
func (t *Topology) IsIndirect(p peer.ID) bool { return t != nil && t.indirect[p] }

// Hubs returns who passes something on to members that are far; nobody in a site where nobody is.
func (t *Topology) Hubs() []peer.ID {
	if t == nil {
		return nil
	}
	return t.hubs
}

// Neighbours returns the members that this node stays connected to; none where nobody is far.
func (t *Topology) Neighbours() []peer.ID {
	if t == nil {
		return nil
	}
	return t.neighbours
}
