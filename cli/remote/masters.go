package remote

import (
	"context"
	"net"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p"
)

// nextMasterTimeout limits the question to a master whether it has quorum, and the search for another one.
const nextMasterTimeout = 5 * time.Second

// standing is how well a pinned master can speak for its site. More is better.
type standing int

const (
	standingNone      standing = iota // it does not answer, was demoted, or its generation is superseded
	standingRecovered                 // it has a newer generation than the site file
	standingNoQuorum                  // it may be cut off, or may not know that it was replaced
	standingWithQuorum
)

// standingOf ranks a new generation below a lost quorum, because a stolen master can give itself quorum with a recovery.
func standingOf(site api.Site, s api.Summary) standing {
	switch {
	case !s.IsMaster, s.Generation < site.Generation:
		return standingNone
	case s.Generation > site.Generation:
		return standingRecovered
	case !s.Quorum:
		return standingNoQuorum
	}
	return standingWithQuorum
}

// bestMaster tries the pinned masters, beginning with the connected one, until one has quorum. It returns the best that
// responds, with its summary. The summary is nil if the site has no other master, and zero if none has answered.
func (c *Connection) bestMaster(ctx context.Context, site api.Site, first node, search *search) (node, *api.Summary) {
	nodes := nodesOf(site)
	var untried []node
	for _, n := range nodes {
		if n.Master && n.id != first.id {
			untried = append(untried, n.withRelays(nodes))
		}
	}
	if len(untried) == 0 {
		return first, nil
	}
	best, summary := first, c.summaryOf(ctx, first.id)
	for standingOf(site, summary) < standingWithQuorum && len(untried) > 0 {
		next, err := c.dialFirst(ctx, nextMasterTimeout, untried, nil, search)
		if err != nil {
			break
		}
		untried = slices.DeleteFunc(untried, func(n node) bool { return n.id == next.id })
		if other := c.summaryOf(ctx, next.id); standingOf(site, other) > standingOf(site, summary) {
			best, summary = next, other
		}
	}
	return best, &summary
}

// summaryOf returns the summary of a connected node, or zero.
func (c *Connection) summaryOf(ctx context.Context, id peer.ID) api.Summary {
	ctx, cancel := context.WithTimeout(ctx, nextMasterTimeout)
	defer cancel()
	client := c.clientOf(c.host, id)
	defer client.Close()
	summary, err := api.Call(ctx, client, api.GetSummary, nil)
	if err != nil {
		return api.Summary{}
	}
	return summary
}

// clientOf returns a client for a connected node. It does not take c.mu.
func (c *Connection) clientOf(host *p2p.Host, id peer.ID) *api.Client {
	return api.NewRemoteClient(func(ctx context.Context) (net.Conn, error) {
		return openStream(ctx, host, id, api.Protocol)
	}, c.site)
}
