package network

import (
	"context"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/node/site"
)

// Outcasts closes what is open to nodes that were thrown out, and forgets what they said; and what is open to people
// who are operators no more. Admission and every protocol ask for themselves.
type Outcasts struct {
	Mesh interface {
		Disconnect(peer.ID)
		RevokedUsers() []peer.ID
	}
	Facts interface{ ClearAddrs(peer.ID) }
}

// Run looks who was thrown out.
func (o *Outcasts) Run(_ context.Context, s *site.Snapshot) ([]string, error) {
	for _, id := range o.Mesh.RevokedUsers() {
		o.Mesh.Disconnect(id)
	}
	var waiting []string
	for _, out := range site.RevokedNodes(s.View) {
		if site.NodeID(out.ID) == s.Self {
			waiting = append(waiting, selfRevoked(out.Record.Reason))
			continue
		}
		o.Mesh.Disconnect(out.ID)
		o.Facts.ClearAddrs(out.ID)
	}
	return waiting, nil
}

func selfRevoked(reason string) string {
	why := "this node was revoked"
	if reason != "" {
		why += " (" + reason + ")"
	}
	return why + ": no other node speaks to it any more. To use the machine again, wipe its state directory and give it the site's new token"
}
