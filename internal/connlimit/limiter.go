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

// Limiter has the places of those who came in. A Door without places lets nobody in.
type Limiter struct {
	allow func(netip.Addr) bool

	mu          sync.Mutex
	limit       int
	gracePeriod time.Duration
	slots       []*Slot
	evicting    int // lost their places, and are not gone yet
}

// Slot is who wants a place.
type Slot struct {
	Source netip.Addr
	// OnEvict is called when the caller loses his place to somebody else, and has him leave soon. A caller without it keeps
	// his place.
	OnEvict func()

	limiter    *Limiter
	network    netip.Prefix
	lastActive time.Time // he was answered last, or came
}

// New returns a door with that many places. May tells whether an address may come at all; nil lets all come that reach
// the listener.
func New(limit int, allow func(netip.Addr) bool) *Limiter {
	if allow == nil {
		allow = func(netip.Addr) bool { return true }
	}
	return &Limiter{limit: limit, allow: allow}
}

// SetLimit changes how many places there are, and for how long nobody loses his. Callers that have to say much before they
// can be answered need such a time: under a flood from many addresses few of them come in, instead of none being heard
// to the end.
func (l *Limiter) SetLimit(limit int, gracePeriod time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.limit, l.gracePeriod = limit, gracePeriod
}

// Acquire gives a caller a place, or returns false.
func (l *Limiter) Acquire(s *Slot) bool {
	from := s.Source.Unmap().WithZone("")
	if !l.allow(from) {
		return false
	}
	s.limiter, s.network, s.lastActive = l, sourceNetwork(from), time.Now()
	victim, ok := l.admit(s)
	if victim != nil {
		victim.OnEvict()
	}
	return ok
}

func (l *Limiter) admit(s *Slot) (victim *Slot, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	var own []*Slot
	for _, other := range l.slots {
		if other.network == s.network {
			own = append(own, other)
		}
	}
	if free := l.limit - len(l.slots); len(own) >= free {
		if len(own) == 0 {
			own = l.slots
		}
		victim = longestIdle(own)
		if victim == nil || s.lastActive.Sub(victim.lastActive) < l.gracePeriod || l.evicting >= l.limit {
			return nil, false
		}
		l.evicting++
		l.remove(victim)
	}
	l.slots = append(l.slots, s)
	return victim, true
}

// sourceNetwork is whose places count together.
func sourceNetwork(from netip.Addr) netip.Prefix {
	bits := from.BitLen()
	if from.Is6() {
		bits = 64
	}
	network, _ := from.Prefix(bits) // the zero one for the zero address, of a pipe in a test
	return network
}

// longestIdle returns who was answered nothing for the longest time, of those who can lose their places.
func longestIdle(slots []*Slot) (found *Slot) {
	for _, s := range slots {
		if s.OnEvict != nil && (found == nil || s.lastActive.Before(found.lastActive)) {
			found = s
		}
	}
	return found
}

func (l *Limiter) remove(s *Slot) (removed bool) {
	i := slices.Index(l.slots, s)
	if i >= 0 {
		l.slots = slices.Delete(l.slots, i, i+1)
	}
	return i >= 0
}

// InUse returns how many places are taken.
func (l *Limiter) InUse() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.slots)
}

// MarkActive notes that the caller took something of an answer.
func (s *Slot) MarkActive() {
	s.limiter.mu.Lock()
	defer s.limiter.mu.Unlock()
	s.lastActive = time.Now()
}

// Release gives the place back. Whoever was let in calls it once, also when he lost his place.
func (s *Slot) Release() {
	s.limiter.mu.Lock()
	defer s.limiter.mu.Unlock()
	if !s.limiter.remove(s) {
		s.limiter.evicting--
	}
}
