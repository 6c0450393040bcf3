package membership

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/time/rate"

	"github.com/muster-edge/muster/internal/wire"
	"github.com/muster-edge/muster/p2p"
)

// Memberlist wants to talk to every member, and a member of a large site is connected to few (see Topology). What is
// for one that is far goes to a hub, which sends it on as if it were its own: memberlist asks of no packet who brought
// it, and any member may say anything anyway.

const (
	forwardProtocolPrefix = "/muster/gossip-pass/1/"

	// A hub that was not heard for hubLivenessTTL is asked to say whether it passes a packet on. One that stays silent
	// for hubAckTimeout may be dead: then the next gets the packet, while the probe still waits, and this one none
	// before hubBackoff is over.
	hubLivenessTTL = 3 * time.Second
	hubAckTimeout  = 400 * time.Millisecond
	hubBackoff     = 10 * time.Second

	// A node has a hub pass on some 5 packets a second when there is news, and one when there is none. One that floods
	// waits for its answers, and others' packets do not suffer from it.
	forwardRate  = 50
	forwardBurst = 100

	// Hubs are slow because their machines are busy. Handshakes with everybody instead would keep them busy for ever, so
	// a node asks for few.
	connRequestInterval = 10 * time.Second
	connRequestBurst    = 4

	// maxForwardStreamsPerPeer are streams of one peer: its own and the one that it lost.
	maxForwardStreamsPerPeer = 2
)

// A hub's answers, a byte for each packet that it was asked to pass on.
const (
	forwardNack byte = 0 // it is not connected to that one
	forwardAck  byte = 1
)

// router is whom a membership can talk to directly.
type router struct{ cfg Config }

func (r router) topology() *p2p.Topology {
	if r.cfg.Topology == nil {
		return nil
	}
	return r.cfg.Topology()
}

// isIndirect tells whether a member is to be reached through a hub. A connection that is there is used, for
// whatever it was made.
func (r router) isIndirect(p peer.ID) bool {
	return r.topology().IsIndirect(p) && !r.cfg.Host.IsConnected(p)
}

// hubsFor returns the hubs in the order in which they are asked to pass something on to a member. Both ends of a
// pair begin with the same one: so a probe's answer carries QUIC's acknowledgement, too. Other pairs begin with
// others, and share the work.
func (r router) hubsFor(p peer.ID) []peer.ID {
	hubs, self := r.topology().Hubs(), r.cfg.Host.ID()
	if len(hubs) == 0 {
		return nil
	}
	first := (int(self[len(self)-1]) + int(p[len(p)-1])) % len(hubs)
	return slices.Concat(hubs[first:], hubs[:first])
}

// syncPeerFor returns whom to ask for what all members know: p itself unless it is far.
func (r router) syncPeerFor(p peer.ID) peer.ID {
	if !r.isIndirect(p) {
		return p
	}
	near := slices.DeleteFunc(slices.Clone(r.topology().Neighbours()), func(n peer.ID) bool {
		return !r.cfg.Host.IsConnected(n)
	})
	if len(near) == 0 {
		return p
	}
	return near[rand.N(len(near))]
}

// waitDirect returns when a member is not far any more, or with the context's end.
func (r router) waitDirect(ctx context.Context, p peer.ID) {
	for {
		changed := r.cfg.Host.Changed()
		if !r.isIndirect(p) {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// hubHealth is which peers were heard of late, and which hubs did not answer.
type hubHealth struct {
	mu           sync.Mutex
	lastSeen     map[peer.ID]time.Time // when peers last sent a packet
	backoffUntil map[peer.ID]time.Time // when hubs that did not answer are asked again
	slow         map[peer.ID]bool      // hubs of which the last answer did not come in time
}

func newHubHealth() *hubHealth {
	return &hubHealth{
		lastSeen: make(map[peer.ID]time.Time), backoffUntil: make(map[peer.ID]time.Time), slow: make(map[peer.ID]bool),
	}
}

// markSeen notes that a peer lives.
func (h *hubHealth) markSeen(p peer.ID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.lastSeen[p] = time.Now()
}

func (h *hubHealth) seenRecently(p peer.ID) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return time.Since(h.lastSeen[p]) < hubLivenessTTL
}

// backOff has a hub that did not answer asked for nothing, for a time. A slow one may well have passed the packet on.
func (h *hubHealth) backOff(hub peer.ID, slow bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.backoffUntil[hub], h.slow[hub] = time.Now().Add(hubBackoff), slow
}

func (h *hubHealth) isSlow(hub peer.ID) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.slow[hub] && time.Now().Before(h.backoffUntil[hub])
}

func (h *hubHealth) isBackingOff(hub peer.ID) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return time.Now().Before(h.backoffUntil[hub])
}

// sendViaHub gives a packet to the next hub that may pass it on. Without one it asks for a connection.
func (t *gossipTransport) sendViaHub(p outboundPacket) error {
	for len(p.hubs) > 0 {
		hub := p.hubs[0]
		p.hubs = p.hubs[1:]
		if !t.hubs.isBackingOff(hub) && t.host.IsConnected(hub) {
			return t.enqueue(hub, p)
		}
	}
	hubs := t.router.topology().Hubs()
	if i := slices.IndexFunc(hubs, t.hubs.isSlow); i >= 0 && !t.connRequestLimiter.Allow() {
		p.noAck = true // late, but it passes packets on
		return t.enqueue(hubs[i], p)
	}
	t.router.cfg.RequestConn(p.to)
	return t.enqueue(p.to, p)
}

// serveForward is the hub's side: it sends on what a peer has for others, never through another hub.
func (t *gossipTransport) serveForward(s network.Stream) {
	defer func() { _ = s.Reset() }()
	release, ok := t.forwardLimiter.Acquire(s.Conn().RemotePeer())
	if !ok {
		return
	}
	defer release()
	limiter := rate.NewLimiter(forwardRate, forwardBurst)
	r := bufio.NewReader(s)
	var received wire.DeltaCodec
	for {
		raw, err := received.Decode(r, maxForwardRequestSize)
		if err == nil {
			err = limiter.Wait(t.Ctx)
		}
		if err != nil {
			return
		}
		req, err := decodeForwardRequest(raw)
		if err != nil {
			t.log.Debug("packet to pass on refused", "peer", s.Conn().RemotePeer().String(), "error", err)
			return
		}
		ack := forwardNack
		if t.host.IsConnected(req.to) && t.enqueue(req.to, outboundPacket{to: req.to, packet: req.packet}) == nil {
			ack = forwardAck
		}
		if !req.wantAck {
			continue
		}
		if _, err := s.Write([]byte{ack}); err != nil {
			return
		}
	}
}

// forwardRequest is a packet on its way to a hub.
type forwardRequest struct {
	wantAck bool // the hub is to answer
	to      peer.ID
	packet  []byte
}

const (
	maxForwardRequestSize = 2 + maxIDSize + maxGossipPacket + 512
	flagWantAck           = 1
)

// encode returns flags (1) ‖ peer ID after its length ‖ packet.
func (req forwardRequest) encode() []byte {
	b := []byte{0}
	if req.wantAck {
		b[0] = flagWantAck
	}
	return append(wire.AppendBytes(b, string(req.to)), req.packet...)
}

var errNoDestination = errors.New("it does not say for whom it is")

func decodeForwardRequest(b []byte) (forwardRequest, error) {
	r := wire.Reader{Rest: b}
	flags := r.Byte()
	to, err := peer.IDFromBytes(r.Bytes("peer ID", maxIDSize))
	if err != nil {
		return forwardRequest{}, fmt.Errorf("%w: %w", errNoDestination, err)
	}
	return forwardRequest{wantAck: flags&flagWantAck != 0, to: to, packet: r.Rest}, nil
}
