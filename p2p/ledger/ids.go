package ledger

import (
	"slices"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// nodeID converts the mesh's binary peer ID to the string form that records use.

func nodeID(id peer.ID) roles.NodeID { return roles.NodeID(id.String()) }

// peerIDs returns the sorted peer IDs of nodes. It skips invalid IDs, which cannot have passed proposal validation.
func peerIDs[T ~string](nodes []T) (all []peer.ID) {
	for _, text := range nodes {
		if id, err := peer.Decode(string(text)); err == nil {
			all = append(all, id)
		}
	}
	slices.Sort(all)
	return all
}

// Masters returns the nodes that are masters, sorted.
func Masters(v decisions.View) []peer.ID { return peerIDs(roles.Masters(v)) }

// IsMember reports whether a node belongs to the site.
func IsMember(v decisions.View, id peer.ID) bool { return roles.IsMember(v, nodeID(id)) }
