package ledger

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/ledger/generations"
)

// Successor is a newer generation of this site's ledger, started by a disaster recovery and reported by a peer.
type Successor struct {
	Generation uint64
	// By is the node that started it.
	By peer.ID
	// Valid reports whether this node must switch to the generation: either a master started it, or a trusted key
	// confirmed it.
	Valid bool
	// Masters are the peers that may supply its snapshot (see FetchSnapshot). It is empty unless the generation is
	// valid.
	Masters []peer.ID
}

// Successors queries the peers' generations and verifies their proofs against the local replica. It returns the newer
// generations, preferred first (see comparePreference), and skips peers that do not respond within five seconds. If
// confirmed is not empty, generations that this peer started are treated as valid.
//
// If confirmed is empty, Status reports this node as superseded from the first valid response on.
func (sv *surveyor) Successors(ctx context.Context, peers []peer.ID, confirmed peer.ID) []Successor {
	own, _ := sv.peers.anchor()
	keys := sync.OnceValue(sv.trustedKeys)
	isConfirmed := func(r confirmedRecovery) bool {
		return (confirmed != "" && r.By == confirmed.String()) || r.isConfirmedBy(keys())
	}
	var mu sync.Mutex
	var all []Successor
	sv.probeAll(ctx, peers, own, func(id peer.ID, status followStatus) {
		found, ok := sv.verifySuccessor(own, id, status, isConfirmed)
		if !ok {
			return
		}
		mu.Lock()
		defer mu.Unlock()
		all = withSuccessor(all, found)
		if all[0].Valid && confirmed == "" {
			sv.superseded.Store(all[0].Generation)
		}
	})
	return all
}

// verifySuccessor returns the ledger generation that a peer's status reports. It returns false unless that generation
// is newer than this node's and has a signed recovery record.
func (sv *surveyor) verifySuccessor(
	own anchor, from peer.ID, status followStatus, confirmed func(confirmedRecovery) bool,
) (Successor, bool) {
	recoveries := status.Chain.Recoveries
	if !generations.Supersedes(status.Site.Generation, sv.site.Generation) || len(recoveries) == 0 {
		return Successor{}, false
	}
	last := recoveries[len(recoveries)-1]
	by, err := last.verify()
	if err != nil || last.Statement().Site != status.Site {
		return Successor{}, false
	}
	proven := own.extend(status.Chain, confirmed)
	sv.peers.recordProven(proven)
	found := Successor{Generation: last.Generation, By: by, Valid: slices.Contains(proven.recoveries, last.Statement())}
	if found.Valid && slices.Contains(proven.masters, from) {
		found.Masters = []peer.ID{from}
	}
	return found, true
}

// withSuccessor merges one peer's answer into a sorted list.
func withSuccessor(all []Successor, found Successor) []Successor {
	i := slices.IndexFunc(all, func(s Successor) bool {
		return s.Generation == found.Generation && s.By == found.By && s.Valid == found.Valid
	})
	if i < 0 {
		all = append(all, found)
	} else {
		all[i].Masters = append(all[i].Masters, found.Masters...)
	}
	slices.SortFunc(all, comparePreference)
	return all
}

// comparePreference sorts valid generations first, then those with the highest number, then those with a master to
// fetch from: a worker can replay the proof of a generation whose masters are gone.
func comparePreference(a, b Successor) int {
	trueFirst := func(a, b bool) int {
		switch {
		case a == b:
			return 0
		case a:
			return -1
		}
		return 1
	}
	return cmp.Or(
		trueFirst(a.Valid, b.Valid),
		cmp.Compare(generations.Number(b.Generation), generations.Number(a.Generation)),
		trueFirst(len(a.Masters) > 0, len(b.Masters) > 0),
		cmp.Compare(b.Generation, a.Generation),
		cmp.Compare(a.By, b.By),
	)
}
