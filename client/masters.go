package client

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/ledger/generations"
)

// answerTimeout limits the question to a node what it is, and the search for another one to ask.
const answerTimeout = 5 * time.Second

// answer is what a node says about itself and its site. summary or file is zero if that request has failed.
type answer struct {
	node
	at      time.Time
	summary api.Summary
	file    api.Site
	err     error // of the summary
}

// ask sends a connected node two status requests.
func (c *Connection) ask(ctx context.Context, n node, timeout time.Duration) answer {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	client := c.clientOf(c.host, n.id)
	defer client.Close()
	a := answer{node: n, at: time.Now()}
	var calls sync.WaitGroup
	calls.Go(func() { a.file, _ = api.Call(ctx, client, api.GetSite, nil) }) // fails on a node without a site
	a.summary, a.err = api.Call(ctx, client, api.GetSummary, nil)
	calls.Wait()
	return a
}

// ledger returns the node's site and generation. It prefers the file, because a hung disk blocks the summary.
func (a answer) ledger() generations.Site {
	if a.file.ID != "" {
		return generations.Site{ID: a.file.ID, Generation: a.file.Generation}
	}
	return generations.Site{ID: a.summary.Site, Generation: a.summary.Generation}
}

// standing is how well a node can speak for the site that is pinned. More is better.
type standing int

const (
	standingNone standing = iota // it does not answer, has no site, or has yet to follow the pinned generation
	// standingForeign is for another site, or a generation that no admin has confirmed. It ranks below a lost quorum,
	// because a stolen master can give itself quorum with a recovery.
	standingForeign
	standingWorker
	standingNoQuorum // it may be cut off, or may not know that it was replaced
	standingWithQuorum
)

func (a answer) standing(site api.Site) standing {
	switch ledger := a.ledger(); {
	case ledger.ID == "":
		return standingNone
	case ledger.ID != site.ID:
		return standingForeign
	case generations.Number(ledger.Generation) < generations.Number(site.Generation):
		return standingNone
	case ledger.Generation != site.Generation:
		return standingForeign
	case !isMaster(site, a.ID), !a.summary.IsMaster && !isMaster(a.file, a.ID):
		return standingWorker
	case !a.summary.Quorum:
		return standingNoQuorum
	}
	return standingWithQuorum
}

// checkSpeaksFor returns an error unless the node is a master of the pinned site and generation.
func (cfg Config) checkSpeaksFor(site api.Site, a answer) error {
	switch standing := a.standing(site); {
	case standing >= standingNoQuorum:
		return nil
	case standing == standingForeign:
		return cfg.foreignError(site, a)
	case a.err != nil:
		return fmt.Errorf("%w on %s: %w", api.ErrNoAgent, a.Hostname, a.err)
	}
	return fmt.Errorf("%w on a master: %s is no longer one. If the masters have changed, run `%s`",
		api.ErrNoAgent, a.Hostname, cfg.ReplaceCommand(site.Name))
}

// bestMaster tries the pinned masters, beginning with the connected one, until one has quorum. It returns the best.
func (c *Connection) bestMaster(ctx context.Context, site api.Site, first node, search *search) answer {
	nodes := nodesOf(site)
	var untried []node
	for _, n := range nodes {
		if n.Master && n.id != first.id {
			untried = append(untried, n.withRelays(nodes))
		}
	}
	best := c.ask(ctx, first, answerTimeout)
	for best.standing(site) < standingWithQuorum && len(untried) > 0 {
		next, err := c.dialFirst(ctx, answerTimeout, untried, nil, search)
		if err != nil {
			break
		}
		untried = slices.DeleteFunc(untried, func(n node) bool { return n.id == next.id })
		if other := c.ask(ctx, next, answerTimeout); other.standing(site) > best.standing(site) {
			best = other
		}
	}
	return best
}

// clientOf returns a client for a connected node. It does not take c.mu.
func (c *Connection) clientOf(host *p2p.Host, id peer.ID) *api.Client {
	return api.NewRemoteClient(func(ctx context.Context) (net.Conn, error) {
		return openStream(ctx, host, id, api.Protocol)
	}, c.site)
}
