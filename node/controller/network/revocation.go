package network

import (
	"cmp"
	"context"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
)

// RevocationEnforcer closes the existing connections of revoked nodes and removed users, and deletes the facts of
// revoked nodes. New connections and streams are checked by admission and by each protocol.
type RevocationEnforcer struct {
	Mesh interface {
		Disconnect(peer.ID)
		RevokedUsers() []peer.ID
	}
	Facts interface{ Delete(peer.ID) }
}

// Reconcile implements [controller.Reconciler].
func (e *RevocationEnforcer) Reconcile(_ context.Context, s *site.Snapshot) (controller.Result, error) {
	for _, id := range e.Mesh.RevokedUsers() {
		e.Mesh.Disconnect(id)
	}
	for _, revoked := range site.RevokedNodes(s.View) {
		if site.NodeID(revoked.ID) == s.Self {
			continue
		}
		e.Mesh.Disconnect(revoked.ID)
		e.Facts.Delete(revoked.ID)
	}
	return controller.Result{Conditions: OwnRevocation(s).List()}, nil
}

// OwnRevocation returns a condition if this node was revoked.
func OwnRevocation(s *site.Snapshot) condition.Condition {
	for _, revoked := range site.RevokedNodes(s.View) {
		if site.NodeID(revoked.ID) == s.Self {
			return condition.NodeRevoked.New("reason", cmp.Or(revoked.Record.Reason, "none given"))
		}
	}
	return condition.Condition{}
}
