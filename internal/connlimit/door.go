// Package connlimit stands before whatever listens: the mesh's host, and every listener beside the mesh. It decides who may
// come in when a connection comes, before anything of it is read, and it has so many places, which bounds what callers
// cost. Nobody keeps others out by standing there.
//
// Two rules do that:
//
//   - An address has no more places than are free for others. So a flood from one address takes half of them, and one
//     from three addresses three quarters. A dozen machines behind one router have half of the places together.
//   - A caller who finds no place takes that of the caller who was answered nothing for the longest time: of one with
//     his own address, or of anybody where no place is free at all. So half a request, an answer that nobody reads and a
//     connection that waits for its next question cost their places first, and only when somebody wants them.
//
// An IPv6 address stands for its network of 64 bits, because one machine has all addresses of such a network.
package connlimit

import (
	"net/netip"
	"slices"
	"sync"
	"time"
)

// Door has the places of those who came in. A Door without places lets nobody in.
type Door struct {
	may func(netip.Addr) bool

	mu       sync.Mutex
	places   int
	patience time.Duration
	inside   []*Caller
	leaving  int // lost their places, and are not gone yet
}

// Caller is who wants a place.
type Caller struct {
	From netip.Addr
	// End is called when the caller loses his place to somebody else, and has him leave soon. A caller without it keeps
	// his place.
	End func()

	door  *Door
	of    netip.Prefix
	since time.Time // he was answered last, or came
}

// New returns a door with that many places. May tells whether an address may come at all; nil lets all come that reach
// the listener.
func New(places int, may func(netip.Addr) bool) *Door {
	if may == nil {
		may = func(netip.Addr) bool { return true }
	}
	return &Door{places: places, may: may}
}

// Bound changes how many places there are, and for how long nobody loses his. Callers that have to say much before they
// can be answered need such a time: under a flood from many addresses few of them come in, instead of none being heard
// to the end.
func (d *Door) Bound(places int, patience time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.places, d.patience = places, patience
}

// Enter gives a caller a place, or returns false.
func (d *Door) Enter(c *Caller) bool {
	from := c.From.Unmap().WithZone("")
	if !d.may(from) {
		return false
	}
	c.door, c.of, c.since = d, networkOf(from), time.Now()
	loser, ok := d.admit(c)
	if loser != nil {
		loser.End()
	}
	return ok
}

func (d *Door) admit(c *Caller) (loser *Caller, ok bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	var own []*Caller
	for _, other := range d.inside {
		if other.of == c.of {
			own = append(own, other)
		}
	}
	if free := d.places - len(d.inside); len(own) >= free {
		if len(own) == 0 {
			own = d.inside
		}
		loser = longest(own)
		if loser == nil || c.since.Sub(loser.since) < d.patience || d.leaving >= d.places {
			return nil, false
		}
		d.leaving++
		d.remove(loser)
	}
	d.inside = append(d.inside, c)
	return loser, true
}

// networkOf is whose places count together.
func networkOf(from netip.Addr) netip.Prefix {
	bits := from.BitLen()
	if from.Is6() {
		bits = 64
	}
	network, _ := from.Prefix(bits) // the zero one for the zero address, of a pipe in a test
	return network
}

// longest returns who was answered nothing for the longest time, of those who can lose their places.
func longest(callers []*Caller) (found *Caller) {
	for _, c := range callers {
		if c.End != nil && (found == nil || c.since.Before(found.since)) {
			found = c
		}
	}
	return found
}

func (d *Door) remove(c *Caller) (was bool) {
	i := slices.Index(d.inside, c)
	if i >= 0 {
		d.inside = slices.Delete(d.inside, i, i+1)
	}
	return i >= 0
}

// Taken returns how many places are taken.
func (d *Door) Taken() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.inside)
}

// Answered notes that the caller took something of an answer.
func (c *Caller) Answered() {
	c.door.mu.Lock()
	defer c.door.mu.Unlock()
	c.since = time.Now()
}

// Leave gives the place back. Whoever was let in calls it once, also when he lost his place.
func (c *Caller) Leave() {
	c.door.mu.Lock()
	defer c.door.mu.Unlock()
	if !c.door.remove(c) {
		c.door.leaving--
	}
}
