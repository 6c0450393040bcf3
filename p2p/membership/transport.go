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
	// gossipPort is a dummy port that memberlist requires. Peers are addressed by name.
	gossipPort = 7946

	// maxGossipPacket fits the largest fact along with other messages. Packets travel on streams, so no MTU applies;
	// memberlist's own limit is 64 KiB.
	maxGossipPacket = 16 << 10

	// packetQueueSize bounds the packets queued for one slow peer. The oldest are dropped, because whatever is still
	// true will be gossiped again.
	packetQueueSize = 32

	// maxGossipStreams bounds incoming push/pull streams. maxGossipStreamsPerPeer keeps one peer from taking them all,
	// because a node that cannot be queried is considered dead.
	maxGossipStreams        = 64
	maxGossipStreamsPerPeer = 4

	// A peer sends about 20 packets per second at peak. Each may make memberlist send a packet, so a peer that floods
	// is throttled.
	receiveRate  = 200
	receiveBurst = 400
	// maxPacketStreamsPerPeer allows for a peer's current packet stream and stale ones.
	maxPacketStreamsPerPeer = 4
)

// gossipTransport implements [memberlist.NodeAwareTransport] on the host's streams. Packets use one long-lived stream
// per peer and direction, and each push/pull uses its own. Peers are identified by their authenticated IDs. The IP
// addresses that memberlist requires are derived from those, and never routed.
type gossipTransport struct {
	*p2p.TaskGroup // stopped by Shutdown

	host            Host
	router          router
	hubs            *hubHealth
	log             *slog.Logger
	packetProto     protocol.ID
	forwardProto    protocol.ID
	pushPullProto   protocol.ID
	packets         chan *memberlist.Packet
	streams         chan net.Conn
	pushPullLimiter *p2p.Limiter
	packetLimiter   *p2p.Limiter // for packet streams
	forwardLimiter  *p2p.Limiter // for forwarding streams

	leaving  atomic.Bool // set by leave; refuses push/pulls
	activity activity

	mu     sync.Mutex
	queues map[peer.ID]chan outboundPacket // by next hop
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
	}
	cfg.Host.Handle(t.packetProto, cfg.Access, t.WrapHandler(t.receivePackets))
	cfg.Host.Handle(t.pushPullProto, cfg.Access, t.WrapHandler(t.receiveStream))
	if cfg.Topology != nil {
		cfg.Host.Handle(t.forwardProto, cfg.Access, t.WrapHandler(t.serveForward))
	}
	return t
}

// gossipIP derives a unique local address (RFC 4193) from a peer ID, so any other address for that peer is known to be
// forged.
func gossipIP(id peer.ID) net.IP {
	sum := sha256.Sum256([]byte("muster gossip address\x00" + string(id)))
	return append(net.IP{0xfd}, sum[:net.IPv6len-1]...)
}

// gossipAddress returns the name/address form that memberlist's Join takes.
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

var errNeedsName = errors.New("gossip peers must be addressed by name")

// PacketCh implements [memberlist.Transport].
func (t *gossipTransport) PacketCh() <-chan *memberlist.Packet { return t.packets }

// StreamCh implements [memberlist.Transport].
func (t *gossipTransport) StreamCh() <-chan net.Conn { return t.streams }

// WriteToAddress queues a packet without blocking. If the queue is full, it drops the oldest packet.
func (t *gossipTransport) WriteToAddress(b []byte, to memberlist.Address) (time.Time, error) {
	t.activity.recordPacket(b)
	id, err := peer.Decode(to.Name)
	if err != nil {
		return time.Time{}, fmt.Errorf("send packet: %q is not a peer ID: %w", to.Name, err)
	}
	if len(b) > maxGossipPacket+512 {
		return time.Time{}, fmt.Errorf("send packet: %d bytes, limit %d", len(b), maxGossipPacket)
	}
	p := outboundPacket{to: id, packet: bytes.Clone(b)}
	switch {
	case t.host.IsConnected(id):
		err = t.enqueue(id, p)
	case t.router.topology().SharesRing(id): // includes a neighbour that has yet to be dialled
		p.hubs = t.router.hubsFor(id)
		err = t.sendViaHub(p)
	default:
		// Drop the packet, as a LAN would. A ping names the node to reply to, so an attacker could name a new one each
		// time, and a queue for each would cost 8 KB for 20 s.
	}
	return time.Now(), err
}

// enqueue queues a packet for first, which is its destination or a hub.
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
	defer func() { _ = s.Reset() }() // the stream is read-only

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
			t.log.Debug("rejected gossip packet", "peer", from.id.String(), "error", err)
		}
		if err != nil || limiter.Wait(t.Ctx) != nil {
			return
		}
		t.activity.recordPacket(packet)
		t.hubs.markSeen(from.id)
		if !isAllowedPacket(packet) {
			t.log.Debug("rejected gossip packet", "peer", from.id.String(), "error", errUnsupportedMessage)
			continue // a later version may add message types
		}
		select {
		case t.packets <- &memberlist.Packet{Buf: packet, From: from, Timestamp: time.Now()}:
		case <-t.Ctx.Done():
			return
		}
	}
}

// leave makes the transport refuse push/pull requests, so that peers do not consider this departing node alive.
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

// DialAddressTimeout opens a push/pull stream. Any alive member has the same state, so it substitutes a neighbour for
// an indirect peer.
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

// Shutdown closes all streams and waits for their goroutines. It is idempotent.
func (t *gossipTransport) Shutdown() error {
	t.host.RemoveHandler(t.packetProto)
	t.host.RemoveHandler(t.pushPullProto)
	t.host.RemoveHandler(t.forwardProto)
	t.Stop()
	t.Wait()
	return nil
}

// gossipConn adapts a stream to [net.Conn] for memberlist.
type gossipConn struct {
	network.Stream
	pushPull      io.Reader // wraps Stream; nil before the first read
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

// Read implements [net.Conn]. It validates the push/pull header, which both ends of a stream receive.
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
