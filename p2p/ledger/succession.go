package ledger

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/ledger/generations"
)

// Successor is a higher generation of this node's site that a peer has shown.
type Successor struct {
	Generation uint64
	// By is the node that started it.
	By peer.ID
	// Valid reports whether this node must follow it: a master started it, or it is confirmed.
	Valid bool
	// Masters are the peers that may supply its copy (see FetchCopy). It is empty unless the generation is valid.
	Masters []peer.ID
}

// Successors asks peers for their generation and verifies their proofs against this node's own copy. It returns the
// higher generations: valid ones first, then the highest first. Peers that do not answer within five seconds are left
// out. Generations that the node confirmed has started are valid; the zero ID confirms none.
//
// From the first valid one on, Status reports this node as superseded.
func (c *copies) Successors(ctx context.Context, peers []peer.ID, confirmed peer.ID) []Successor {
	own, _ := c.others.anchor()
	keys := sync.OnceValue(c.trustedKeys)
	isConfirmed := func(r confirmedRecovery) bool {
		return (confirmed != "" && r.By == confirmed.String()) || r.confirmedBy(keys())
	}
	var all []Successor
	for id, status := range c.probeAll(ctx, peers, own) {
		recoveries := status.Chain.Recoveries
		if !generations.Supersedes(status.Site.Generation, c.site.Generation) || len(recoveries) == 0 {
			continue
		}
		last := recoveries[len(recoveries)-1]
		by, err := last.verify()
		if err != nil || last.Statement().Site != status.Site {
			continue
		}
		proven := own.extend(status.Chain, isConfirmed)
		found := Successor{Generation: last.Generation, By: by, Valid: slices.Contains(proven.recoveries, last.Statement())}
		i := slices.IndexFunc(all, func(s Successor) bool {
			return s.Generation == found.Generation && s.By == found.By && s.Valid == found.Valid
		})
		if i < 0 {
			i, all = len(all), append(all, found)
		}
		if found.Valid && slices.Contains(proven.masters, id) {
			all[i].Masters = append(all[i].Masters, id)
		}
	}
	slices.SortFunc(all, func(a, b Successor) int {
		switch {
		case a.Valid == b.Valid:
			return cmp.Or(cmp.Compare(b.Generation, a.Generation), cmp.Compare(a.By, b.By))
		case a.Valid:
			return -1
		}
		return 1
	})
	if len(all) > 0 && all[0].Valid {
		c.superseded.Store(all[0].Generation)
	}
	return all
}
