package network

import (
	"context"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/node/site"
)

// RevocationEnforcer closes what is open to nodes that were thrown out, and forgets what they said; and what is open to people
// who are operators no more. Admission and every protocol ask for themselves.
type RevocationEnforcer struct {
	Mesh interface {
		Disconnect(peer.ID)
		RevokedUsers() []peer.ID
	}
	Facts interface{ Delete(peer.ID) }
}

// Run looks who was thrown out.
func (e *RevocationEnforcer) Run(_ context.Context, s *site.Snapshot) ([]string, error) {
	for _, id := range e.Mesh.RevokedUsers() {
		e.Mesh.Disconnect(id)
	}
	var waiting []string
	for _, revoked := range site.RevokedNodes(s.View) {
		if site.NodeID(revoked.ID) == s.Self {
			waiting = append(waiting, selfRevokedMessage(revoked.Record.Reason))
			continue
		}
		e.Mesh.Disconnect(revoked.ID)
		e.Facts.Delete(revoked.ID)
	}
	return waiting, nil
}

func selfRevokedMessage(reason string) string {
	msg := "this node was revoked"
	if reason != "" {
		msg += " (" + reason + ")"
	}
	return msg + ": no other node speaks to it any more. To use the machine again, wipe its state directory and give it the site's new token"
}
