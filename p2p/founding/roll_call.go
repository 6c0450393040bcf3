package founding

import (
	"maps"
	"slices"

	"github.com/muster-edge/muster/api/condition"
)

// Before requesting promises, a proposer runs a roll call: every reachable node reports whether it is free, and lists
// its own peers. Groups with overlapping views therefore form one site instead of one each. Nodes that do not respond,
// or are bound to a stalled attempt, are left out and join later. The roll call only reduces contention. It is the
// promises that prevent a node from joining two sites.

const (
	// maxRollSize limits the nodes in a roll call and in a reply.
	maxRollSize = 2 * maxFounders
	// maxBusyRetries is how many times the roll call restarts because a given node belongs to another attempt. After
	// that, the node is excluded.
	maxBusyRetries = 1
)

// discovery determines when this node proposes a site, and with which founders.
type discovery struct {
	node       *node
	callers    callers
	waitTicks  int            // ticks for which this node has had an offer
	offer      *Genesis       // from the last tick
	roll       *rollCall      // this node's own roll call
	busyCounts map[string]int // per node, roll calls that found it busy
}

func newDiscovery(n *node) *discovery {
	return &discovery{
		node: n, callers: callers{holdTicks: n.Ticks.Hold, ages: make(map[string]int)}, busyCounts: make(map[string]int),
	}
}

// tick runs a roll call, unless a node with a lower ID is running one. It returns the offer (the genesis record that
// this node wants to propose) once it is time to propose it. Deferring to lower IDs only saves work: concurrent
// proposers are safe. No roll call runs without an offer.
func (d *discovery) tick(offer *Genesis) *Genesis {
	d.callers.tick()
	d.offer = offer
	if caller := d.callers.lowest(); offer == nil || (caller != "" && caller != d.node.Self) {
		d.roll, d.waitTicks = nil, min(d.waitTicks, 0)
		return nil
	}
	if d.waitTicks++; d.waitTicks <= d.node.rank(offer.Founders)*d.node.Ticks.Propose {
		return nil
	}
	if d.roll == nil {
		d.roll = &rollCall{node: d.node, entries: make(map[string]*rollEntry)}
		d.callers.follow(d.node.Self)
	}
	d.roll.add(offer.Founders)
	d.roll.add(slices.Sorted(maps.Keys(d.node.alive)))
	d.roll.sendCalls(offer.Site)
	return d.finish()
}

// handleCall replies to a roll call, and follows the caller if this node is free.
func (d *discovery) handleCall(caller string, reply message) {
	if reply.BusyWith == "" {
		d.callers.follow(caller)
		if first := d.callers.lowest(); first == caller || (first == "" && caller < d.node.Self) {
			d.roll = nil
		}
	}
	for _, id := range slices.Sorted(maps.Keys(d.node.alive)) {
		if id != caller && id != d.node.Self && len(reply.AlivePeers) < maxRollSize {
			reply.AlivePeers = append(reply.AlivePeers, id)
		}
	}
	d.node.send(caller, reply)
}

// handleReply records a roll call reply, and returns the offer once it should be proposed.
func (d *discovery) handleReply(from string, reply message) *Genesis {
	e := d.roll.entries[from]
	e.free, e.busy = reply.BusyWith == "", reply.BusyWith != ""
	if e.free {
		delete(d.busyCounts, from)
	}
	d.roll.add(reply.AlivePeers)
	return d.finish()
}

// finish returns the offer if the roll call is complete and all of the offer's founders are free.
func (d *discovery) finish() *Genesis {
	present := d.present()
	if present == nil || d.offer == nil {
		return nil
	}
	if d.detectConflict() {
		d.roll, d.waitTicks = nil, -d.node.Ticks.Hold
		delete(d.callers.ages, d.node.Self)
		return nil
	}
	for _, id := range d.offer.Founders {
		if !slices.Contains(present, id) {
			return nil // the next offer will use only the free nodes
		}
	}
	return d.offer
}

// detectConflict reports whether the roll call found a busy node that should not be excluded yet.
func (d *discovery) detectConflict() bool {
	found := false
	for id, e := range d.roll.entries {
		if e.busy {
			d.busyCounts[id]++
			found = found || d.busyCounts[id] <= maxBusyRetries
		}
	}
	return found
}

// reset discards the roll call and the offer after this node has promised.
func (d *discovery) reset() { d.roll, d.offer, d.waitTicks = nil, nil, 0 }

// present returns the free nodes, including this one, from which the next offer must be built. It returns nil unless a
// roll call is complete.
func (d *discovery) present() []string {
	if d.roll == nil || d.roll.pending() > 0 {
		return nil
	}
	present := []string{d.node.Self}
	for id, e := range d.roll.entries {
		if e.free {
			present = append(present, id)
		}
	}
	return present
}

func (d *discovery) waitReasons() condition.List {
	if d.roll == nil || d.roll.pending() == 0 {
		return nil
	}
	return condition.TypeSiteForming.Pending("{pending} of the {total} nodes that were invited to bootstrap the site have not "+
		"responded yet. Nodes that do not respond will be left out.",
		"total", len(d.roll.entries), "pending", d.roll.pending()).List()
}

// rollCall holds the replies to this node's roll call.
type rollCall struct {
	node    *node
	age     int // ticks
	entries map[string]*rollEntry
}

type rollEntry struct {
	age  int  // ticks since the first call
	free bool // replied that it is free
	busy bool // replied that it belongs to another attempt
}

// add adds nodes to the roll call. It does nothing late in the roll call, when the first nodes' hold period (see
// callers.follow) could expire before the new nodes reply.
func (r *rollCall) add(names []string) {
	t := r.node.Ticks
	if r.age >= t.Hold-t.Reply-t.Retry {
		return
	}
	for _, id := range names {
		if id != r.node.Self && r.entries[id] == nil && len(r.entries) < maxRollSize {
			r.entries[id] = &rollEntry{}
		}
	}
}

// sendCalls calls the nodes that have not reported being free.
func (r *rollCall) sendCalls(site string) {
	t := r.node.Ticks
	r.age++
	for _, id := range slices.Sorted(maps.Keys(r.entries)) {
		e := r.entries[id]
		if !e.free && e.age < t.Reply && e.age%t.Retry == 0 {
			r.node.send(id, message{Kind: kindRollCall, Site: site})
		}
		e.age++
	}
}

// pending returns how many nodes have neither reported being free nor timed out.
func (r *rollCall) pending() (count int) {
	for _, e := range r.entries {
		if !e.free && e.age <= r.node.Ticks.Reply {
			count++
		}
	}
	return count
}
