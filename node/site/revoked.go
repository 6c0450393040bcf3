package site

import (
	"slices"
	"strings"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// RevokedNode is a revoked node and its record.
type RevokedNode struct {
	ID     peer.ID
	Record roles.Revoked
}

// RevokedNodes returns all revoked nodes, sorted by ID.
func RevokedNodes(view decisions.View) []RevokedNode {
	var all []RevokedNode
	for node, r := range roles.All[roles.Revoked](view, roles.PrefixRevoked) {
		if id, err := peer.Decode(string(node)); err == nil {
			all = append(all, RevokedNode{id, r})
		}
	}
	slices.SortFunc(all, func(a, b RevokedNode) int { return strings.Compare(string(a.ID), string(b.ID)) })
	return all
}

// InCluster reports whether the node may still exist in Kubernetes.
func (n RevokedNode) InCluster() bool { return !n.Record.Cleared && n.Record.Hostname != "" }
