package founding

import (
	"maps"
	"slices"

	"github.com/muster-edge/muster/api/condition"
)

// Before anybody promises anything, who is about to propose calls the roll: everybody in sight says whether it is free,
// and whom it sees itself. So groups that see a part of each other found one site and not one each. Who is silent, or
// bound to a founding that does not end, is left out and joins later (histories S43, S44). The roll spares the promises
// a quarrel; it is they that keep a founder from belonging to two sites.

const (
	// maxRollSize bounds the names on a roll, and those in an answer to it.
	maxRollSize = 2 * maxFounders
	// maxBusyRetries is how many rolls are given up because a node belongs to another founding; the next one leaves it out.
	maxBusyRetries = 1
)

// discovery is how this node finds out when to propose a site, and with whom.
type discovery struct {
	node       *node
	callers    callers
	waitTicks  int            // ticks for which there was something to propose, and nobody did
	offer      *Genesis       // of the last tick
	roll       *rollCall      // that this node calls
	busyCounts map[string]int // rolls that found a node in another founding
}

func newDiscovery(n *node) *discovery {
	return &discovery{
		node: n, callers: callers{holdTicks: n.Ticks.Hold, ages: make(map[string]int)}, busyCounts: make(map[string]int),
	}
}

// tick calls the roll when nobody with a lower ID does, and returns the offer when it is time to propose it. The order
// only saves work: any number of proposers is safe. Without an offer this node calls nobody.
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

// handleCall tells whoever calls the roll whether this node is free, and follows it if so.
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

// handleReply takes the answer of a node that is called, and returns the offer when it is time to propose it.
func (d *discovery) handleReply(from string, reply message) *Genesis {
	e := d.roll.entries[from]
	e.free, e.busy = reply.BusyWith == "", reply.BusyWith != ""
	if e.free {
		delete(d.busyCounts, from)
	}
	d.roll.add(reply.AlivePeers)
	return d.finish()
}

// finish ends a roll: with the offer, if everybody in it is free.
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
			return nil // the next offer is made of those who are
		}
	}
	return d.offer
}

// detectConflict says whether the roll found somebody who belongs to another founding, and is not to be left out yet.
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

// reset is for a node that has promised itself: it has nothing to propose any more.
func (d *discovery) reset() { d.roll, d.offer, d.waitTicks = nil, nil, 0 }

// present returns, once a roll is done, who is free to found a site with this node, itself included: the next offer is
// to be made of them. It is nil at all other times.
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
	return condition.FoundingRollCall.New("total", len(d.roll.entries), "pending", d.roll.pending()).List()
}

// rollCall is what this node has heard since it began to call.
type rollCall struct {
	node    *node
	age     int // ticks
	entries map[string]*rollEntry
}

type rollEntry struct {
	age  int  // ticks since it was called first
	free bool // it has said so
	busy bool // it has said that it belongs to another founding
}

// add takes names onto the roll, as long as they can answer before those who were called first are free for others
// again.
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

// sendCalls asks whoever has not said that it is free.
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

// pending is how many have yet to say that they are free, and still have the time to.
func (r *rollCall) pending() (count int) {
	for _, e := range r.entries {
		if !e.free && e.age <= r.node.Ticks.Reply {
			count++
		}
	}
	return count
}
