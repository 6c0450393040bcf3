package membership

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"
	"golang.org/x/time/rate"

	"github.com/muster-edge/muster/internal/wire"
	"github.com/muster-edge/muster/p2p"
)

const (
	// gossipPort is a constant for memberlist's sake: names are what counts.
	gossipPort = 7946

	// maxGossipPacket holds the largest fact beside other news. Packets travel
	// on streams, so no MTU bounds them; memberlist's own bound is 64 KiB.
	maxGossipPacket = 16 << 10

	// packetQueueSize is how many packets wait for one slow peer. Old news is what
	// to drop: whatever is still true will be said again.
	packetQueueSize = 32

	// maxGossipStreams bounds how many comparisons peers may have open here, and
	// maxGossipStreamsPerPeer one of them: whom nobody can ask counts as dead.
	maxGossipStreams        = 64
	maxGossipStreamsPerPeer = 4

	// A peer sends some 20 packets a second when there is much news. Each may have memberlist ask or answer somebody, so
	// one that floods waits.
	receiveRate  = 200
	receiveBurst = 400
	// maxPacketStreamsPerPeer are streams of packets of one peer: its own, and those that it lost.
	maxPacketStreamsPerPeer = 4
)

// gossipTransport lets memberlist talk over the host's streams: one long-lived
// stream per peer and direction for packets, and one stream for each comparison
// of everything. Peers are known by their authenticated IDs; the IP addresses
// that memberlist wants are made up from those and go nowhere.
//
// It is a [memberlist.NodeAwareTransport].
type gossipTransport struct {
	*p2p.TaskGroup // until Shutdown

	host            Host
	router          router
	hubs            *hubHealth
	log             *slog.Logger
	packetProto     protocol.ID
	forwardProto    protocol.ID
	pushPullProto   protocol.ID
	packets         chan *memberlist.Packet
	streams         chan net.Conn
	pushPullLimiter *p2p.Limiter // for comparisons
	packetLimiter   *p2p.Limiter // for streams of packets
	forwardLimiter  *p2p.Limiter // for streams of packets to pass on
	// connRequestLimiter bounds how often a connection is asked for to one that is far.
	connRequestLimiter *rate.Limiter

	leaving atomic.Bool // no comparison is answered any more

	mu     sync.Mutex
	queues map[peer.ID]chan outboundPacket // by whom they are sent to first
}

func newGossipTransport(cfg Config) *gossipTransport {
	t := &gossipTransport{
		TaskGroup: p2p.NewTaskGroup(context.Background()),
		host:      cfg.Host, router: router{cfg}, hubs: newHubHealth(), log: cfg.Log,
		packetProto:     protocol.ID(p2p.GossipProtocolPrefix + cfg.Label),
		forwardProto:    protocol.ID(forwardProtocolPrefix + cfg.Label),
		pushPullProto:   protocol.ID("/muster/gossip-compare/1/" + cfg.Label),
		packets:         make(chan *memberlist.Packet),
		streams:         make(chan net.Conn),
		pushPullLimiter: p2p.NewLimiter(maxGossipStreams, maxGossipStreamsPerPeer),
		packetLimiter:   p2p.NewLimiter(maxPacketStreamsPerPeer*p2p.MaxMembers, maxPacketStreamsPerPeer),
		forwardLimiter:  p2p.NewLimiter(p2p.MaxMembers, maxForwardStreamsPerPeer),
		queues:          make(map[peer.ID]chan outboundPacket),

		connRequestLimiter: rate.NewLimiter(rate.Every(connRequestInterval), connRequestBurst),
	}
	cfg.Host.Handle(t.packetProto, cfg.Access, t.WrapHandler(t.receivePackets))
	cfg.Host.Handle(t.pushPullProto, cfg.Access, t.WrapHandler(t.receiveStream))
	if cfg.Topology != nil {
		cfg.Host.Handle(t.forwardProto, cfg.Access, t.WrapHandler(t.serveForward))
	}
	return t
}

// gossipIP is a unique local address (RFC 4193) that follows from the peer ID,
// so that a changed address is always a lie.
func gossipIP(id peer.ID) net.IP {
	sum := sha256.Sum256([]byte("muster gossip address\x00" + string(id)))
	return append(net.IP{0xfd}, sum[:net.IPv6len-1]...)
}

// gossipAddress is how memberlist's Join wants it: name/address.
func gossipAddress(id peer.ID) string { return id.String() + "/" + gossipEndpoint(id) }

func gossipEndpoint(id peer.ID) string {
	return net.JoinHostPort(gossipIP(id).String(), strconv.Itoa(gossipPort))
}

// FinalAdvertiseAddr implements [memberlist.Transport].
func (t *gossipTransport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return gossipIP(t.host.ID()), gossipPort, nil
}

// WriteTo implements [memberlist.Transport]; memberlist uses WriteToAddress.
func (t *gossipTransport) WriteTo([]byte, string) (time.Time, error) {
	return time.Time{}, errNeedsName
}

// DialTimeout implements [memberlist.Transport]; memberlist uses DialAddressTimeout.
func (t *gossipTransport) DialTimeout(string, time.Duration) (net.Conn, error) {
	return nil, errNeedsName
}

var errNeedsName = errors.New("a gossip peer is reached by its name only")

// PacketCh implements [memberlist.Transport].
func (t *gossipTransport) PacketCh() <-chan *memberlist.Packet { return t.packets }

// StreamCh implements [memberlist.Transport].
func (t *gossipTransport) StreamCh() <-chan net.Conn { return t.streams }

// WriteToAddress queues a packet and never blocks; with a full queue the oldest
// packet is dropped.
func (t *gossipTransport) WriteToAddress(b []byte, to memberlist.Address) (time.Time, error) {
	id, err := peer.Decode(to.Name)
	if err != nil {
		return time.Time{}, fmt.Errorf("send packet: %q is not a peer ID: %w", to.Name, err)
	}
	if len(b) > maxGossipPacket+512 {
		return time.Time{}, fmt.Errorf("send packet: %d bytes, limit %d", len(b), maxGossipPacket)
	}
	p := outboundPacket{to: id, packet: bytes.Clone(b)}
	switch {
	case t.router.isIndirect(id):
		p.hubs = t.router.hubsFor(id)
		err = t.sendViaHub(p)
	case t.host.IsConnected(id):
		err = t.enqueue(id, p)
	default:
		// Lost, as on a LAN. Whoever asks names the node that the answer is for, and could name another one each time:
		// a queue for each would cost 8 KB for 20 s.
	}
	return time.Now(), err
}

// enqueue has a packet sent to a peer, to which it goes or which passes it on.
func (t *gossipTransport) enqueue(first peer.ID, p outboundPacket) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.Ctx.Err() != nil {
		return ErrClosed
	}
	queue := t.queues[first]
	if queue == nil {
		queue = make(chan outboundPacket, packetQueueSize)
		t.queues[first] = queue
		t.Go((&sender{t: t, to: first, queue: queue}).run)
	}
	for {
		select {
		case queue <- p:
			return nil
		default:
		}
		select {
		case <-queue:
		default:
		}
	}
}

func (t *gossipTransport) removeIdleQueue(to peer.ID, queue chan outboundPacket) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(queue) > 0 {
		return false
	}
	delete(t.queues, to)
	return true
}

// receivePackets reads a peer's packets until its stream ends.
func (t *gossipTransport) receivePackets(s network.Stream) {
	defer func() { _ = s.Reset() }() // nothing is ever written to it

	from := gossipAddr{s.Conn().RemotePeer()}
	release, ok := t.packetLimiter.Acquire(from.id)
	if !ok {
		return
	}
	defer release()
	limiter := rate.NewLimiter(receiveRate, receiveBurst)
	r := bufio.NewReader(s)
	var received wire.DeltaCodec
	for {
		packet, err := received.Decode(r, maxGossipPacket+512)
		if errors.Is(err, wire.ErrEncoding) {
			t.log.Debug("gossip packet refused", "peer", from.id.String(), "error", err)
		}
		if err != nil || limiter.Wait(t.Ctx) != nil {
			return
		}
		t.hubs.markSeen(from.id)
		if !isAllowedPacket(packet) {
			t.log.Debug("gossip packet refused", "peer", from.id.String(), "error", errUnsupportedMessage)
			continue // a later version may have more to say
		}
		select {
		case t.packets <- &memberlist.Packet{Buf: packet, From: from, Timestamp: time.Now()}:
		case <-t.Ctx.Done():
			return
		}
	}
}

// leave ends comparisons: who still answers them counts as alive.
func (t *gossipTransport) leave() { t.leaving.Store(true) }

func (t *gossipTransport) receiveStream(s network.Stream) {
	if t.leaving.Load() {
		_ = s.Reset()
		return
	}
	release, ok := t.pushPullLimiter.Acquire(s.Conn().RemotePeer())
	if !ok {
		_ = s.Reset()
		return
	}
	conn := t.conn(s, release)
	select {
	case t.streams <- conn:
	case <-t.Ctx.Done():
		_ = conn.Close()
	}
}

// DialAddressTimeout opens a stream on which everything is compared: memberlist picks anybody alive for it, and in the
// place of one that is far another knows as much.
func (t *gossipTransport) DialAddressTimeout(to memberlist.Address, timeout time.Duration) (net.Conn, error) {
	id, err := peer.Decode(to.Name)
	if err != nil {
		return nil, fmt.Errorf("open gossip stream: %q is not a peer ID: %w", to.Name, err)
	}
	ctx, cancel := context.WithTimeout(t.Ctx, timeout)
	defer cancel()
	s, err := t.host.Open(ctx, t.router.syncPeerFor(id), t.pushPullProto)
	if err != nil {
		return nil, err
	}
	return t.conn(s, func() {}), nil
}

// Shutdown ends all streams and returns when nothing uses them any more. It may
// be called twice.
func (t *gossipTransport) Shutdown() error {
	t.host.RemoveHandler(t.packetProto)
	t.host.RemoveHandler(t.pushPullProto)
	t.host.RemoveHandler(t.forwardProto)
	t.Stop()
	t.Wait()
	return nil
}

// gossipConn is a stream as memberlist wants it.
type gossipConn struct {
	network.Stream
	pushPull      io.Reader // of Stream; nil before the first read
	local, remote gossipAddr
	close         func() error
}

func (t *gossipTransport) conn(s network.Stream, release func()) net.Conn {
	stop := context.AfterFunc(t.Ctx, func() { _ = s.Reset() })
	return &gossipConn{
		Stream: s, local: gossipAddr{t.host.ID()}, remote: gossipAddr{s.Conn().RemotePeer()},
		close: sync.OnceValue(func() error {
			stop()
			release()
			return s.Close()
		}),
	}
}

// Read implements [net.Conn]. Both ends of a stream have a comparison to read.
func (c *gossipConn) Read(p []byte) (n int, err error) {
	if c.pushPull == nil {
		if c.pushPull, err = newPushPullReader(c.Stream); err != nil {
			return 0, err
		}
	}
	return c.pushPull.Read(p)
}

func (c *gossipConn) Close() error         { return c.close() }
func (c *gossipConn) LocalAddr() net.Addr  { return c.local }
func (c *gossipConn) RemoteAddr() net.Addr { return c.remote }

// gossipAddr is a peer as a net.Addr.
type gossipAddr struct{ id peer.ID }

func (gossipAddr) Network() string  { return "muster" }
func (a gossipAddr) String() string { return gossipEndpoint(a.id) }
