// Package memnet is an in-memory mesh for tests. Its hosts are fakes of *p2p.Host, it can simulate partitions, and it
// works inside testing/synctest.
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
	// NonMember prevents the host from opening members-only protocols.
	NonMember bool
	// Epoch is the enrolment epoch of the token that admitted the host.
	Epoch uint64
	// Link names the host's network link. A host without one is behind a router. Set it before the host is used.
	Link string

	net *Network
	id  peer.ID
	wg  sync.WaitGroup

	pending p2p.PendingList

	up       bool
	info     p2p.PeerInfo
	isMember func(peer.ID) bool
	onLink   func(packet []byte)
	handlers map[protocol.ID]handler
	streams  map[*stream]struct{}
}

type handler struct {
	need p2p.Access
	fn   func(network.Stream)
}

// Host starts a host that reports the given site. It replaces an earlier host with the same ID.
func (n *Network) Host(id peer.ID, site string) *Host {
	h := &Host{
		net: n, id: id, up: true, info: p2p.PeerInfo{Site: site}, handlers: map[protocol.ID]handler{},
		streams: map[*stream]struct{}{},
	}
	n.update(func() { n.hosts[id] = h })
	return h
}

func (n *Network) update(do func()) {
	n.mu.Lock()
	do()
	n.mu.Unlock()
	n.changed.Notify()
}

func link(a, b peer.ID) [2]peer.ID { return [2]peer.ID{min(a, b), max(a, b)} }

// Cut resets all streams between two nodes and refuses new ones.
func (n *Network) Cut(a, b peer.ID) {
	var h *Host
	n.update(func() { n.cuts[link(a, b)], h = true, n.hosts[a] })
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
func (n *Network) Heal() { n.update(func() { clear(n.cuts) }) }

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

// Changed returns a channel that is closed when a host or a link changes.
func (h *Host) Changed() <-chan struct{} { return h.net.changed.Changed() }

// SetInfo changes what peers see of this host's site.
func (h *Host) SetInfo(g p2p.PeerInfo) { h.net.update(func() { h.info = g }) }

// SetMembers restricts which peers may open this host's members-only protocols. By default, every host may unless it is
// a NonMember.
func (h *Host) SetMembers(member func(peer.ID) bool) { h.net.update(func() { h.isMember = member }) }

// Handle serves a protocol.
func (h *Host) Handle(proto protocol.ID, need p2p.Access, fn func(network.Stream)) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	h.handlers[proto] = handler{need, fn}
}

// RemoveHandler stops serving a protocol.
func (h *Host) RemoveHandler(proto protocol.ID) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	delete(h.handlers, proto)
}

// Pending returns the machines that have tried to join through this host.
func (h *Host) Pending() *p2p.PendingList { return &h.pending }

// SendOnLink delivers a packet to the reachable hosts with the same Link.
func (h *Host) SendOnLink(packet []byte) error {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	for id, other := range h.net.hosts {
		if other.onLink == nil {
			continue // it may be new, and its Link is set without the lock
		}
		if h.Link != "" && other.Link == h.Link && h.isConnectedLocked(id) {
			other.onLink(packet)
		}
	}
	return nil
}

// ListenOnLink passes the packets of SendOnLink to receive, until stop is called.
func (h *Host) ListenOnLink(_ context.Context, receive func(packet []byte)) (stop func(), _ error) {
	set := func(to func([]byte)) {
		h.net.mu.Lock()
		defer h.net.mu.Unlock()
		h.onLink = to
	}
	set(receive)
	return func() { set(nil) }, nil
}

// Peers returns the hosts that this host can reach.
func (h *Host) Peers() []p2p.Peer {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	var out []p2p.Peer
	for id, other := range h.net.hosts {
		if h.isConnectedLocked(id) {
			out = append(out, p2p.Peer{ID: id, Info: other.info, Epoch: other.Epoch})
		}
	}
	return out
}

// IsConnected reports whether a host runs and its link to this one is not cut.
func (h *Host) IsConnected(id peer.ID) bool {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	return h.isConnectedLocked(id)
}

func (h *Host) isConnectedLocked(id peer.ID) bool {
	other, known := h.net.hosts[id]
	up := known && other.up
	return up && id != h.id && !h.net.cuts[link(h.id, id)]
}

// Open opens a stream to another host.
func (h *Host) Open(ctx context.Context, to peer.ID, proto protocol.ID) (network.Stream, error) {
	count := h.net.Bytes(proto)
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	if !h.up || !h.isConnectedLocked(to) {
		return nil, fmt.Errorf("no route to %s", identity.ShortID(to))
	}
	other := h.net.hosts[to]
	handler, handled := other.handlers[proto]
	member := !h.NonMember && (other.isMember == nil || other.isMember(h.id))
	if !handled || (handler.need == p2p.AccessMember && !member) {
		return nil, errors.New("protocol not supported")
	}
	a, b := newPipe(), newPipe()
	near := &stream{host: h, local: h.id, remote: to, proto: proto, in: a, out: b, count: count}
	far := &stream{host: other, local: to, remote: h.id, proto: proto, in: b, out: a, count: count}
	near.other, far.other = far, near
	h.streams[near], other.streams[far] = struct{}{}, struct{}{}
	other.wg.Go(func() { handler.fn(far) })
	return near, ctx.Err()
}

func (h *Host) reset(match func(*stream) bool) {
	h.net.mu.Lock()
	all := slices.Collect(maps.Keys(h.streams))
	h.net.mu.Unlock()
	for _, s := range all {
		if match(s) {
			_ = s.Reset() // never fails
		}
	}
}

// Kill simulates a power cut of the host, and waits for its handlers.
func (h *Host) Kill() {
	h.net.update(func() { h.up = false })
	h.reset(func(*stream) bool { return true })
	h.wg.Wait()
}
