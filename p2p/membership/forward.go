package membership

import (
	"bufio"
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

// memberlist sends to every member, but in a large site a member has few connections (see [p2p.Topology]). A packet for
// an indirect peer goes to a hub, which forwards it as its own. memberlist ignores a packet's sender, and any member
// can gossip anything anyway.

const (
	forwardProtocolPrefix = "/muster/gossip-pass/1/"

	// A hub that has been silent for hubLivenessTTL must acknowledge a forwarded packet. If it does not within
	// hubAckTimeout, it may be dead: the packet goes to the next hub while the probe is still pending, and the silent
	// hub is skipped for hubBackoff.
	hubLivenessTTL = 3 * time.Second
	hubAckTimeout  = 400 * time.Millisecond
	hubBackoff     = 10 * time.Second

	// A node forwards about 5 packets per second through a hub while state is changing, and one otherwise. A node that
	// floods is throttled without affecting others.
	forwardRate  = 50
	forwardBurst = 100

	// maxForwardStreamsPerPeer allows for a peer's current stream and one stale stream.
	maxForwardStreamsPerPeer = 2
)

// A hub replies with one byte for each packet that requests an ack.
const (
	forwardNack byte = 0 // the hub is not connected to the destination
	forwardAck  byte = 1
)

// router decides whether a member is reached directly or through a hub.
type router struct{ cfg Config }

func (r router) topology() *p2p.Topology {
	if r.cfg.Topology == nil {
		return nil
	}
	return r.cfg.Topology()
}

// isIndirect reports whether p must be reached through a hub. An existing connection is always used.
func (r router) isIndirect(p peer.ID) bool {
	return r.topology().IsIndirect(p) && !r.cfg.Host.IsConnected(p)
}

// hubsFor returns the hubs to try for p, in order. Both ends of a pair start with the same hub, so a probe's reply also
// carries the QUIC acknowledgement. Different pairs start with different hubs to spread the load.
func (r router) hubsFor(p peer.ID) []peer.ID {
	hubs, self := r.topology().Hubs(), r.cfg.Host.ID()
	if len(hubs) == 0 {
		return nil
	}
	first := (int(self[len(self)-1]) + int(p[len(p)-1])) % len(hubs)
	return slices.Concat(hubs[first:], hubs[:first])
}

// syncPeerFor returns the peer to fetch shared state from: p, or a connected neighbour if p is indirect.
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

// hubHealth tracks recently seen peers and unresponsive hubs.
type hubHealth struct {
	mu           sync.Mutex
	lastSeen     map[peer.ID]time.Time // when each peer last sent a packet
	backoffUntil map[peer.ID]time.Time // when each unresponsive hub is retried
	slow         map[peer.ID]bool      // hubs whose last ack timed out
}

func newHubHealth() *hubHealth {
	return &hubHealth{
		lastSeen: make(map[peer.ID]time.Time), backoffUntil: make(map[peer.ID]time.Time), slow: make(map[peer.ID]bool),
	}
}

// markSeen records that a packet arrived from p.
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

// backOff skips an unresponsive hub for hubBackoff. A slow hub may still have forwarded the packet.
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

// isBackingOff reports whether a hub is skipped. One that timed out is retried only once a packet has arrived from it,
// because each attempt on a dead hub delays a probe, and can make a live node look dead.
func (h *hubHealth) isBackingOff(hub peer.ID) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	until := h.backoffUntil[hub]
	isSilent := h.slow[hub] && h.lastSeen[hub].Before(until.Add(-hubBackoff))
	return isSilent || time.Now().Before(until)
}

// sendViaHub queues a packet for the next usable hub. If the hubs are down, it uses their substitutes. It never requests
// a connection to the destination, because in an overloaded site every node would then dial every other.
func (t *gossipTransport) sendViaHub(p outboundPacket) error {
	for len(p.hubs) > 0 {
		hub := p.hubs[0]
		p.hubs = p.hubs[1:]
		if t.isUsable(hub) {
			return t.enqueue(hub, p)
		}
	}
	topology := t.router.topology()
	hubs := topology.Hubs()
	if p.substituted || slices.ContainsFunc(hubs, t.isUsable) {
		return nil // none of them is connected to the destination
	}
	slow := slices.DeleteFunc(t.router.hubsFor(p.to), func(hub peer.ID) bool { return !t.hubs.isSlow(hub) })
	if i := slices.IndexFunc(slow, t.hubs.seenRecently); i >= 0 {
		p.noAck = true // the hub is slow but still forwards
		return t.enqueue(slow[i], p)
	}
	if slices.ContainsFunc(hubs, t.host.IsConnected) { // otherwise discovery has noticed
		t.router.cfg.RequestSubstitutes()
	}
	for _, id := range topology.Ring() {
		if len(p.hubs) < p2p.MinHubs && t.isUsable(id) {
			p.hubs = append(p.hubs, id)
		}
	}
	p.substituted = true
	return t.sendViaHub(p)
}

// isUsable reports whether a hub is connected, and has not failed recently.
func (t *gossipTransport) isUsable(hub peer.ID) bool {
	return !t.hubs.isBackingOff(hub) && t.host.IsConnected(hub)
}

// serveForward runs on a hub and forwards a peer's packets, never through another hub.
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
			t.log.Debug("rejected forward request", "peer", s.Conn().RemotePeer().String(), "error", err)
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

// forwardRequest is a packet sent to a hub for forwarding.
type forwardRequest struct {
	wantAck bool
	to      peer.ID
	packet  []byte
}

const (
	maxForwardRequestSize = 2 + maxIDSize + maxGossipPacket + 512
	flagWantAck           = 1
)

// encode returns flags (1) ‖ length-prefixed peer ID ‖ packet.
func (req forwardRequest) encode() []byte {
	b := []byte{0}
	if req.wantAck {
		b[0] = flagWantAck
	}
	return append(wire.AppendBytes(b, string(req.to)), req.packet...)
}

var errNoDestination = errors.New("missing destination")

func decodeForwardRequest(b []byte) (forwardRequest, error) {
	r := wire.Reader{Rest: b}
	flags := r.Byte()
	to, err := peer.IDFromBytes(r.Bytes("peer ID", maxIDSize))
	if err != nil {
		return forwardRequest{}, fmt.Errorf("%w: %w", errNoDestination, err)
	}
	return forwardRequest{wantAck: flags&flagWantAck != 0, to: to, packet: r.Rest}, nil
}
