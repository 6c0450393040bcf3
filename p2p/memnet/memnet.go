// Package memnet is an in-memory mesh for tests. Its hosts stand in for *p2p.Host, its links can be cut, and it works
// inside testing/synctest.
package memnet

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"

	"github.com/muster-edge/muster/internal/notify"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity"
)

// Network connects every pair of running hosts, unless their link is cut. It is safe for concurrent use.
type Network struct {
	changed notify.Notifier

	mu    sync.Mutex // also guards all hosts
	hosts map[peer.ID]*Host
	cuts  map[[2]peer.ID]bool
	bytes map[protocol.ID]*atomic.Int64
}

// New returns a network without hosts.
func New() *Network {
	return &Network{hosts: map[peer.ID]*Host{}, cuts: map[[2]peer.ID]bool{}, bytes: map[protocol.ID]*atomic.Int64{}}
}

// Host is one node's end of a Network.
type Host struct {
	// Stranger keeps the host from opening protocols for members.
	Stranger bool
	// Epoch is the enrolment epoch of the token that admitted the host.
	Epoch uint64

	net      *Network
	id       peer.ID
	handling sync.WaitGroup

	up       bool
	greeting p2p.Greeting
	member   func(peer.ID) bool
	handlers map[protocol.ID]handler
	streams  map[*stream]struct{}
}

type handler struct {
	need p2p.Access
	fn   func(network.Stream)
}

// Host starts a host that claims to be of a site. It replaces an earlier one with the same ID.
func (n *Network) Host(id peer.ID, site string) *Host {
	h := &Host{
		net: n, id: id, up: true, greeting: p2p.Greeting{Site: site}, handlers: map[protocol.ID]handler{},
		streams: map[*stream]struct{}{},
	}
	n.change(func() { n.hosts[id] = h })
	return h
}

func (n *Network) change(do func()) {
	n.mu.Lock()
	do()
	n.mu.Unlock()
	n.changed.Notify()
}

func link(a, b peer.ID) [2]peer.ID { return [2]peer.ID{min(a, b), max(a, b)} }

// Cut resets all streams between two nodes and refuses new ones.
func (n *Network) Cut(a, b peer.ID) {
	var h *Host
	n.change(func() { n.cuts[link(a, b)], h = true, n.hosts[a] })
	h.reset(func(s *stream) bool { return s.remote == b })
}

// Isolate cuts all links of a node.
func (n *Network) Isolate(a peer.ID) {
	n.mu.Lock()
	all := slices.Collect(maps.Keys(n.hosts))
	n.mu.Unlock()
	for _, b := range all {
		if b != a {
			n.Cut(a, b)
		}
	}
}

// Heal restores all links.
func (n *Network) Heal() { n.change(func() { clear(n.cuts) }) }

// Bytes returns the counter of the bytes that were written to streams of a protocol.
func (n *Network) Bytes(p protocol.ID) *atomic.Int64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.bytes[p] == nil {
		n.bytes[p] = new(atomic.Int64)
	}
	return n.bytes[p]
}

// ID returns the host's peer ID.
func (h *Host) ID() peer.ID { return h.id }

// Changed is closed when a host or a link changes.
func (h *Host) Changed() <-chan struct{} { return h.net.changed.Changed() }

// SetGreeting changes what peers see of this host's site.
func (h *Host) SetGreeting(g p2p.Greeting) { h.net.change(func() { h.greeting = g }) }

// SetMembers limits who may open this host's protocols for members. Without it every host may that is not a Stranger.
func (h *Host) SetMembers(member func(peer.ID) bool) { h.net.change(func() { h.member = member }) }

// Handle serves a protocol.
func (h *Host) Handle(proto protocol.ID, need p2p.Access, fn func(network.Stream)) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	h.handlers[proto] = handler{need, fn}
}

// Unhandle stops serving a protocol.
func (h *Host) Unhandle(proto protocol.ID) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	delete(h.handlers, proto)
}

// Peers returns the hosts that this one reaches.
func (h *Host) Peers() []p2p.Peer {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	var out []p2p.Peer
	for id, other := range h.net.hosts {
		if h.reaches(id) {
			out = append(out, p2p.Peer{ID: id, Greeting: other.greeting, Epoch: other.Epoch})
		}
	}
	return out
}

// Reaches reports whether a host runs and its link to this one is not cut.
func (h *Host) Reaches(id peer.ID) bool {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	return h.reaches(id)
}

func (h *Host) reaches(id peer.ID) bool {
	other, known := h.net.hosts[id]
	return known && id != h.id && other.up && !h.net.cuts[link(h.id, id)]
}

// Open opens a stream to another host.
func (h *Host) Open(ctx context.Context, to peer.ID, proto protocol.ID) (network.Stream, error) {
	count := h.net.Bytes(proto)
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	if !h.up || !h.reaches(to) {
		return nil, fmt.Errorf("no route to %s", identity.ShortID(to))
	}
	other := h.net.hosts[to]
	handler, handled := other.handlers[proto]
	member := !h.Stranger && (other.member == nil || other.member(h.id))
	if !handled || (handler.need == p2p.AccessMember && !member) {
		return nil, errors.New("protocol not supported")
	}
	a, b := newPipe(), newPipe()
	near := &stream{host: h, local: h.id, remote: to, proto: proto, in: a, out: b, count: count}
	far := &stream{host: other, local: to, remote: h.id, proto: proto, in: b, out: a, count: count}
	near.other, far.other = far, near
	h.streams[near], other.streams[far] = struct{}{}, struct{}{}
	other.handling.Go(func() { handler.fn(far) })
	return near, ctx.Err()
}

func (h *Host) reset(which func(*stream) bool) {
	h.net.mu.Lock()
	all := slices.Collect(maps.Keys(h.streams))
	h.net.mu.Unlock()
	for _, s := range all {
		if which(s) {
			_ = s.Reset() // never fails
		}
	}
}

// Down makes the host vanish as in a power cut, and waits for its handlers.
func (h *Host) Down() {
	h.net.change(func() { h.up = false })
	h.reset(func(*stream) bool { return true })
	h.handling.Wait()
}
