package sim

import (
	"cmp"
	"slices"
	"time"

	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/discovery"
	"github.com/muster-edge/muster/roles"
)

// The timing of a node in a crowd, as in p2p/discovery/dial_plan.go.
const (
	listenQuiet = 1200 * time.Millisecond
	maxListen   = 15 * time.Second
)

// crowd is a node's view of the nodes that it has discovered. If there are many, and it has no site, it dials only the
// seeds among them.
type crowd struct {
	heard       []int // in the order of discovery
	first, last time.Duration
	firstDial   map[int]time.Duration // has an entry for each node in heard; 0 until it is dialled
	seeds       []int                 // may include the node itself; nil while it listens
}

func (c *crowd) add(n *node, other int) {
	if _, known := c.firstDial[other]; known {
		return
	}
	if c.last = n.w.now; c.firstDial == nil {
		c.first, c.firstDial = c.last, map[int]time.Duration{}
	}
	c.heard, c.firstDial[other] = append(c.heard, other), 0
}

func (n *node) isCrowded() bool {
	return n.disk.site == nil && len(n.crowd.heard) >= discovery.MaxUncrowded
}

// hear handles an announcement. The model has no hubs, so members connect to all other members.
func (n *node) hear(other int) {
	n.crowd.add(n, other)
	bothMembers := n.disk.site != nil && n.w.nodes[other].disk.site != nil
	if bothMembers || len(n.crowd.heard) < discovery.MaxUncrowded {
		n.discover(other)
	}
}

// dialHeard dials the seeds or, on a member, the other members.
func (n *node) dialHeard() bool {
	c, now := &n.crowd, n.w.now
	if !n.isCrowded() {
		for _, other := range c.heard {
			if !n.known[other] && n.w.nodes[other].up && n.w.isConnected(n.index, other) {
				n.hear(other)
			}
		}
		return len(n.knownList) < len(n.w.nodes)-1
	}
	if c.seeds = nil; now-c.last < listenQuiet && now-c.first < maxListen {
		return true
	}
	ranked := append(slices.Clone(c.heard), n.index)
	slices.SortFunc(ranked, func(a, b int) int {
		return cmp.Or(cmp.Compare(n.w.rank(a), n.w.rank(b)), cmp.Compare(n.w.nodes[a].id, n.w.nodes[b].id))
	})
	for _, i := range ranked {
		isUp := n.w.nodes[i].up && n.w.isConnected(n.index, i)
		if i != n.index {
			c.firstDial[i] = cmp.Or(c.firstDial[i], now)
			if isUp {
				n.discover(i)
			}
		}
		if i == n.index || (isUp && n.known[i]) || now-c.firstDial[i] < p2p.DialTimeout {
			c.seeds = append(c.seeds, i)
		}
		if len(c.seeds) == discovery.SeedCount {
			break
		}
	}
	return true
}

// rank returns the rank that a node announces.
func (w *world) rank(index int) discovery.Rank {
	switch {
	case w.nodes[index].disk.site != nil:
		return discovery.RankMember
	case w.cfg.Static[index] == roles.Master:
		return discovery.RankMaster
	case w.cfg.Static[index] == roles.Worker:
		return discovery.RankWorker
	}
	return discovery.RankAuto
}

// mayPropose reports whether the crowd lets the node propose a site: it is a seed, and connected to the other seeds.
func (n *node) mayPropose() bool {
	if !n.isCrowded() {
		return true
	}
	return slices.Contains(n.crowd.seeds, n.index) &&
		!slices.ContainsFunc(n.crowd.seeds, func(i int) bool { return i != n.index && !n.known[i] })
}

// isAttached reports whether the node, in a crowd, is connected to another node without a site. It then has that node's
// facts without gossip.
func (n *node) isAttached(index int) bool {
	if !n.isCrowded() || !n.known[index] {
		return false
	}
	other := n.w.nodes[index]
	return other.up && other.disk.site == nil && n.w.isConnected(n.index, index)
}
