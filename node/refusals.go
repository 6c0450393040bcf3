package node

import (
	"errors"
	"fmt"
	"slices"

	"github.com/muster-edge/muster/p2p"
)

// refusalMessages says what others said when they refused this node.
func refusalMessages(host *p2p.Host) []string {
	var all []string
	for _, r := range host.Refusals().ByPeers() {
		switch {
		case errors.Is(r.Reason, p2p.ErrRevokedByPeer):
			all = append(all, fmt.Sprintf("node %s says that this node was revoked: `muster ledger get revoked/` on a master says why; to use the machine again, wipe its state directory and give it the site's new token", r.Peer))
		case errors.Is(r.Reason, p2p.ErrTokenReplaced):
			all = append(all, fmt.Sprintf("this token was replaced: node %s knows it, and lets nobody in by it any more; put the site's present token into the cloud-config (`muster token show` on a master)", r.Peer))
		}
		if len(all) == 1 {
			break // they all say the same
		}
	}
	return all
}

// isTokenReplaced tells that a site has replaced the token that this node was given: to found another with it
// would make two of one.
func isTokenReplaced(host *p2p.Host) bool {
	return host != nil && slices.ContainsFunc(host.Refusals().ByPeers(), func(r p2p.Refusal) bool {
		return errors.Is(r.Reason, p2p.ErrTokenReplaced)
	})
}
