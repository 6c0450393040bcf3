package discovery

import (
	"cmp"

	"github.com/libp2p/go-libp2p/core/peer"
)

// Rank orders the peers that a node without a site dials. Lower ranks come first, and the ID breaks ties. A node claims
// its own rank, so it is only a hint.
type Rank int8

// The ranks. The order of the nodes without a site is that in which they are chosen as masters, so the connections to
// the seeds remain in use once the site exists.
const (
	RankHub      Rank = iota - 3 // a site's master, or another of its hubs
	RankMember                   // another member of a site
	RankMaster                   // has the static role master
	RankAuto                     // may be assigned any role; also assumed for a peer whose rank is unknown
	RankWorker                   // cannot become a master
	RankJoinOnly                 // never bootstraps a site
	RankRelay                    // a mesh relay, which never joins
)

// decodeRank returns the known rank that is nearest to b, a signed byte.
func decodeRank(b byte) Rank { return min(max(Rank(b), RankHub), RankRelay) }

// peerHint is what a source of peers reports about one of them.
type peerHint struct {
	peer.AddrInfo
	rank    Rank
	crowded bool // the peer knows too many nodes to dial them all
}

func compareTargets(a, b *dialTarget) int {
	return cmp.Or(cmp.Compare(a.rank, b.rank), cmp.Compare(a.id, b.id))
}

// maxConcurrentPicks limits the peers that pickHubs tries at once.
const maxConcurrentPicks = 8

// pickHubs returns the first targets of a list, enough for a connection to want of them. Each unreachable one makes
// room for two more. The number of attempts therefore doubles with each round, and stale or invented IDs cause only a
// logarithmic delay.
func pickHubs(ordered []*dialTarget, want int) []*dialTarget {
	connected := 0
	open := want
	for i, t := range ordered {
		if t.unreachable {
			open = min(open+1, maxConcurrentPicks)
			continue
		}
		open--
		if t.connected {
			connected++
		}
		if open == 0 || connected == want {
			return ordered[:i+1]
		}
	}
	return ordered
}

// reachableIDs returns the IDs of the targets, except mesh relays and those whose last dial failed.
func reachableIDs(targets []*dialTarget) []peer.ID {
	var ids []peer.ID
	for _, t := range targets {
		if !t.unreachable && t.rank != RankRelay {
			ids = append(ids, t.id)
		}
	}
	return ids
}
