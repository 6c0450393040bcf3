package node

import (
	"errors"
	"slices"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/p2p"
)

// refusalByPeers returns why peers refuse this node, if they do. All have the same reason, so one is enough.
func refusalByPeers(host *p2p.Host) condition.Condition {
	for _, r := range host.Refusals().ByPeers() {
		switch {
		case errors.Is(r.Reason, p2p.ErrRevokedByPeer):
			return condition.RevokedByPeer.New("peer", r.Peer)
		case errors.Is(r.Reason, p2p.ErrTokenReplaced):
			return condition.TokenReplaced.New("peer", r.Peer, "id", host.ID())
		}
	}
	return condition.Condition{}
}

// isTokenReplaced reports whether a site has replaced this node's token with a newer one. Bootstrapping another site
// with the old token would cause a split brain.
func isTokenReplaced(host *p2p.Host) bool {
	return host != nil && slices.ContainsFunc(host.Refusals().ByPeers(), func(r p2p.Refusal) bool {
		return errors.Is(r.Reason, p2p.ErrTokenReplaced)
	})
}
