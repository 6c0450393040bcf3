package site

import (
	"fmt"
	"slices"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// NodeID converts a peer ID to the planners' node ID.
func NodeID(id peer.ID) roles.NodeID { return roles.NodeID(id.String()) }

// PeerOf converts a node ID to a peer ID.
func PeerOf(id roles.NodeID) (peer.ID, error) {
	p, err := peer.Decode(string(id))
	if err != nil {
		return "", fmt.Errorf("read node ID %q: %w", id, err)
	}
	return p, nil
}

// NameOf resolves a node's name with name. It returns the ID itself if that is not a valid peer ID.
func NameOf(id roles.NodeID, name func(peer.ID) string) string {
	node, err := PeerOf(id)
	if err != nil {
		return string(id)
	}
	return name(node)
}

// WatchedNodes returns the members, followed by the initial masters that have not enrolled yet but already vote.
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

// MembersOf returns the nodes of a site.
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
	// An initial member may not have enrolled yet.
	genesis, _ := view.Genesis()
	for _, text := range genesis.Founders {
		id := roles.NodeID(text)
		if _, enrolled := view.Get(roles.MemberKey(id)); !enrolled {
			add(id)
		}
	}
	return all
}

// NodeIDs converts peer IDs to node IDs.
func NodeIDs(peers []peer.ID) (ids []roles.NodeID) {
	for _, p := range peers {
		ids = append(ids, NodeID(p))
	}
	return ids
}

// PeersOf converts node IDs to peer IDs.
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
