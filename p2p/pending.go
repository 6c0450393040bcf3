package p2p

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/multiformats/go-multiaddr"

	"github.com/muster-edge/muster/p2p/address"
)

const (
	// maxPending limits the machines in a [PendingList].
	maxPending = 128
	// pendingTTL is how long a machine is listed after its last attempt. It exceeds the longest delay between attempts.
	pendingTTL = 2 * time.Minute
)

// PendingMachine is a machine that has tried to join and was not admitted.
type PendingMachine struct {
	ID peer.ID
	// Source is the address that it connects from, or the zero value if the connection is relayed.
	Source netip.Addr
	// OnLink is set if this node has verified that the machine is on one of its links.
	OnLink bool
	// TokenReplaced is set if it has a token from before a rotation. Only its ID and source are then known.
	TokenReplaced bool
	// Hostname, Serial and MACs are the machine's own claims.
	Hostname, Serial string
	MACs             []string

	FirstSeen, LastSeen time.Time
}

// SourceOf returns [PendingMachine.Source] for a connection's remote address.
func SourceOf(remote multiaddr.Multiaddr) netip.Addr {
	if address.IsCircuit(remote) {
		return netip.Addr{}
	}
	return address.IP(remote)
}

// Sources returns the remote addresses of the direct connections to a peer.
func (h *Host) Sources(p peer.ID) (all []netip.Addr) {
	for _, conn := range h.inner.Network().ConnsToPeer(p) {
		if source := SourceOf(conn.RemoteMultiaddr()); source.IsValid() {
			all = append(all, source)
		}
	}
	return all
}

// origin groups the machines that one attacker can easily create.
type origin struct {
	network netip.Prefix
	onLink  bool
}

func (m PendingMachine) origin() origin {
	bits := 32
	if m.Source.Is6() {
		bits = 64
	}
	network, _ := m.Source.Prefix(bits) // zero for the zero address
	return origin{network, m.OnLink}
}

// PendingList is a bounded list of the machines that have recently tried to join. The zero value is empty. It is safe
// for concurrent use.
type PendingList struct {
	mu       sync.Mutex
	machines map[peer.ID]PendingMachine
}

// Record adds or updates a machine, and sets its times.
func (l *PendingList) Record(m PendingMachine) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.machines == nil {
		l.machines = map[peer.ID]PendingMachine{}
	}
	l.expire()
	m.LastSeen = time.Now()
	m.FirstSeen = cmp.Or(l.machines[m.ID].FirstSeen, m.LastSeen)
	l.machines[m.ID] = m
	if len(l.machines) > maxPending {
		l.evict()
	}
}

// List returns the machines: those on the link first, and then the longest waiting.
func (l *PendingList) List() []PendingMachine {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.expire()
	return slices.SortedFunc(maps.Values(l.machines), func(a, b PendingMachine) int {
		return cmp.Or(compareOnLink(a, b), a.FirstSeen.Compare(b.FirstSeen), cmp.Compare(a.ID, b.ID))
	})
}

func (l *PendingList) expire() {
	maps.DeleteFunc(l.machines, func(_ peer.ID, m PendingMachine) bool { return time.Since(m.LastSeen) > pendingTTL })
}

// evict removes one machine, so that a flood displaces only itself. It picks from the origin with the most machines,
// and prefers a machine that is not on the link, and then the one that has been silent longest.
func (l *PendingList) evict() {
	counts := map[origin]int{}
	for _, m := range l.machines {
		counts[m.origin()]++
	}
	victim := slices.MaxFunc(slices.Collect(maps.Values(l.machines)), func(a, b PendingMachine) int {
		return cmp.Or(counts[a.origin()]-counts[b.origin()], compareOnLink(a, b), b.LastSeen.Compare(a.LastSeen))
	})
	delete(l.machines, victim.ID)
}

// compareOnLink orders the machines on the link before the others.
func compareOnLink(a, b PendingMachine) int {
	switch {
	case a.OnLink == b.OnLink:
		return 0
	case a.OnLink:
		return -1
	}
	return 1
}

// Pending returns the list of machines that have tried to join through this node. The host itself records those that
// have a replaced token. A listed machine may have become a member since.
func (h *Host) Pending() *PendingList { return &h.pending }
