// Package connlimit limits concurrent connections to the mesh host and to every other listener. It admits or rejects a
// connection before any data is read, and a fixed number of slots bounds the resources that clients use.
//
// Two rules keep idle clients from locking out others:
//   - A source address holds no more slots than remain free. A flood from one address takes half of the slots, and a
//     flood from three takes three quarters. Machines behind one NAT share half of the slots.
//   - A client that finds no slot evicts the connection that has gone longest without a response: one from its own
//     address, or any if no slot is free. Partial requests, unread responses and idle keep-alive connections are
//     therefore evicted first, and only on demand.
//
// IPv6 addresses are grouped by /64, because one machine can use every address in such a network.
package connlimit

import (
	"net/netip"
	"slices"
	"sync"
	"time"
)

// Limiter allocates connection slots. With a limit of 0 it rejects every client.
type Limiter struct {
	allow      func(netip.Addr) bool
	staleAfter time.Duration // 0 for never

	mu          sync.Mutex
	limit       int
	gracePeriod time.Duration
	slots       []*Slot
	evicting    int // slots that were evicted but not yet released
}

// Slot is a client's claim on a [Limiter].
type Slot struct {
	Source netip.Addr
	// OnEvict is called when the slot is evicted, and must make the client release it soon. If it is nil, the slot is
	// never evicted.
	OnEvict func()

	limiter    *Limiter
	network    netip.Prefix
	lastActive time.Time // time of the last response, or of Acquire
}

// New returns a Limiter with limit slots. allow filters source addresses; nil allows all.
func New(limit int, allow func(netip.Addr) bool) *Limiter {
	if allow == nil {
		allow = func(netip.Addr) bool { return true }
	}
	return &Limiter{limit: limit, allow: allow}
}

// EvictingStale makes an address with less than half of the slots evict any connection that has been idle for this long
// before one of its own. Otherwise idle connections from many addresses leave each other address a single slot. It suits
// protocols whose clients reconnect. It returns l, and must be called before l is used.
func (l *Limiter) EvictingStale(after time.Duration) *Limiter {
	l.staleAfter = after
	return l
}

// SetLimit changes the number of slots and the grace period in which a slot cannot be evicted. Protocols with a long
// handshake need a grace period. Without one, a flood from many addresses would evict every client before it completes
// the handshake.
func (l *Limiter) SetLimit(limit int, gracePeriod time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.limit, l.gracePeriod = limit, gracePeriod
}

// Acquire reports whether s was admitted. It may evict another slot.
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
		if len(own) == 0 || (len(own) < l.limit/2 && l.hasStaleSlot()) {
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

func (l *Limiter) hasStaleSlot() bool {
	if l.staleAfter == 0 {
		return false
	}
	oldest := longestIdle(l.slots)
	return oldest != nil && time.Since(oldest.lastActive) >= l.staleAfter
}

// sourceNetwork returns the prefix whose addresses share a limit.
func sourceNetwork(from netip.Addr) netip.Prefix {
	bits := from.BitLen()
	if from.Is6() {
		bits = 64
	}
	network, _ := from.Prefix(bits) // zero prefix for the zero address, as of a pipe in tests
	return network
}

// longestIdle returns the evictable slot that has been inactive the longest, or nil.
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

// InUse returns the number of slots in use.
func (l *Limiter) InUse() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.slots)
}

// MarkActive records that part of a response was written to the client.
func (s *Slot) MarkActive() {
	s.limiter.mu.Lock()
	defer s.limiter.mu.Unlock()
	s.lastActive = time.Now()
}

// Release frees the slot. Call it exactly once after a successful Acquire, even if the slot was evicted.
func (s *Slot) Release() {
	s.limiter.mu.Lock()
	defer s.limiter.mu.Unlock()
	if !s.limiter.remove(s) {
		s.limiter.evicting--
	}
}
