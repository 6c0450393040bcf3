package site

import (
	"fmt"
	"slices"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// NodeID is the planner's name for a node.
func NodeID(id peer.ID) roles.NodeID { return roles.NodeID(id.String()) }

// PeerOf turns the planner's name for a node into the mesh's.
func PeerOf(id roles.NodeID) (peer.ID, error) {
	p, err := peer.Decode(string(id))
	if err != nil {
		return "", fmt.Errorf("read node ID %q: %w", id, err)
	}
	return p, nil
}

// NameOf returns what name calls a node, or the ID itself if that is no peer's.
func NameOf(id roles.NodeID, name func(peer.ID) string) string {
	node, err := PeerOf(id)
	if err != nil {
		return string(id)
	}
	return name(node)
}

// WatchedNodes are the members, and the founding masters that have not come to enrol
// themselves: they vote all the same.
func WatchedNodes(state roles.State) []roles.NodeID {
	var all []roles.NodeID
	for _, member := range state.Members {
		all = append(all, member.ID)
	}
	for _, id := range state.FoundingMasters {
		if !slices.Contains(all, id) {
			all = append(all, id)
		}
	}
	return all
}

// MembersOf are the nodes of a site.
func MembersOf(view decisions.View) []peer.ID {
	var all []peer.ID
	add := func(id roles.NodeID) {
		if p, err := peer.Decode(string(id)); err == nil && roles.IsMember(view, id) {
			all = append(all, p)
		}
	}
	for _, e := range view.List(roles.PrefixMember) {
		add(e.Node())
	}
	// A founder may not have entered itself yet.
	genesis, _ := view.Genesis()
	for _, text := range genesis.Founders {
		id := roles.NodeID(text)
		if _, enrolled := view.Get(roles.MemberKey(id)); !enrolled {
			add(id)
		}
	}
	return all
}

// PeersOf is PeerOf for several.
func PeersOf(ids []roles.NodeID) ([]peer.ID, error) {
	all := make([]peer.ID, len(ids))
	for i, id := range ids {
		var err error
		if all[i], err = PeerOf(id); err != nil {
			return nil, err
		}
	}
	return all, nil
}
