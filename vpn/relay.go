package vpn

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Relay is the part of the mesh that relays packets. It opens one-way streams to peers. Streams that peers open must be
// passed to [PathManager.Serve].
type Relay interface {
	// IsConnected reports whether the mesh is connected to the peer. It must not block.
	IsConnected(id string) bool
	// IsNeighbour reports whether the mesh keeps a connection to the peer even when it is unused. It must not block.
	IsNeighbour(id string) bool
	// RequestConn is called repeatedly while the peer has no direct path, so that the mesh connects to it and stays
	// connected. It must not block.
	RequestConn(id string)
	Open(ctx context.Context, id string) (io.WriteCloser, error)
}

// A frame on a relay stream is: kind (1 byte), length (2 bytes), payload.
const (
	framePacket byte = 0 // a WireGuard datagram
	frameRound  byte = 1 // empty; the sender is starting a round of pings, and so should the receiver
	frameReset  byte = 2 // empty; the sender's handshakes go unanswered, so reset its handshake state
)

const (
	frameHeaderLen = 3
	// maxPacket bounds a frame's payload. WireGuard cannot send more over UDP.
	maxPacket = 65535 - frameHeaderLen
	// maxDatagram exceeds an Ethernet jumbo frame. A buffer of maxPacket would sit on each proxy's stack, and most
	// members of a starting site are relayed for a while.
	maxDatagram = 10 << 10

	// relayQueueSize bounds the queued packets, to about 350 KB. A longer queue would only add latency. Tunnelled
	// protocols retransmit, so the oldest packet is dropped.
	relayQueueSize = 256
	// relayIdleTimeout is how long a stream without packets stays open.
	relayIdleTimeout = time.Minute
	// relayRetryDelay is the delay before retrying an unreachable peer.
	relayRetryDelay = 2 * time.Second
	relayTimeout    = 10 * time.Second
)

// proxy represents one peer on loopback. It forwards WireGuard's packets to the mesh and injects the mesh's packets
// into WireGuard, so the device, in either mode, sees just another endpoint.
type proxy struct {
	id       string
	conn     *net.UDPConn
	relay    Relay
	log      *slog.Logger
	cancel   context.CancelFunc
	wg       sync.WaitGroup
	queue    chan []byte
	lastUsed atomic.Int64 // time of the last packet in either direction, in Unix ns

	mu          sync.Mutex
	lastFailure time.Time // last failure to open a stream; zero after a success
}

func newProxy(id string, port int, relay Relay, log *slog.Logger) (*proxy, error) {
	// The socket is connected, so that no other local process can impersonate the peer.
	conn, err := net.DialUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)},
		&net.UDPAddr{IP: net.IPv4(127, 0, 0, 1), Port: port})
	if err != nil {
		return nil, fmt.Errorf("relay for %s: %w", id, err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	p := &proxy{id: id, conn: conn, relay: relay, log: log, cancel: cancel, queue: make(chan []byte, relayQueueSize)}
	p.lastUsed.Store(time.Now().UnixNano())
	p.wg.Go(p.readLoop)
	p.wg.Go(func() { p.writeLoop(ctx) })
	return p, nil
}

func (p *proxy) endpoint() netip.AddrPort {
	return p.conn.LocalAddr().(*net.UDPAddr).AddrPort()
}

// isHealthy reports whether opening a stream has not failed recently.
func (p *proxy) isHealthy(now time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.lastFailure.IsZero() || now.Sub(p.lastFailure) > relayTimeout
}

// isIdle reports whether no packet has passed for relayIdleTimeout.
func (p *proxy) isIdle(now time.Time) bool {
	return now.Sub(time.Unix(0, p.lastUsed.Load())) > relayIdleTimeout
}

// readLoop queues the packets that WireGuard sends.
func (p *proxy) readLoop() {
	buffer := make([]byte, maxDatagram)
	for {
		n, err := p.conn.Read(buffer)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			continue // WireGuard is briefly not listening while its port changes
		}
		p.enqueue(encodeFrame(framePacket, buffer[:n]))
	}
}

func encodeFrame(kind byte, payload []byte) []byte {
	b := make([]byte, 0, frameHeaderLen+len(payload))
	b = append(b, kind)
	b = binary.BigEndian.AppendUint16(b, uint16(len(payload)))
	return append(b, payload...)
}

// enqueue queues a frame without blocking. If the queue is full, it drops the oldest.
func (p *proxy) enqueue(b []byte) {
	p.lastUsed.Store(time.Now().UnixNano())
	for {
		select {
		case p.queue <- b:
			return
		default:
		}
		select {
		case <-p.queue:
		default:
		}
	}
}

// writeLoop writes queued frames to the mesh. It opens the stream on demand and closes it when idle.
func (p *proxy) writeLoop(ctx context.Context) {
	var stream io.WriteCloser
	drop := func() {
		if stream != nil {
			_ = stream.Close() // nothing is left to write, or the stream is broken
			stream = nil
		}
	}
	defer drop()
	idle := time.NewTimer(relayIdleTimeout)
	defer idle.Stop()
	var retry time.Time
	for {
		var b []byte
		select {
		case <-ctx.Done():
			return
		case <-idle.C:
			drop()
			continue
		case b = <-p.queue:
		}
		idle.Reset(relayIdleTimeout)
		if stream == nil {
			if time.Now().Before(retry) {
				continue // drop the packet, like a link that is down
			}
			var err error
			openCtx, cancel := context.WithTimeout(ctx, relayTimeout)
			stream, err = p.relay.Open(openCtx, p.id)
			cancel()
			p.recordResult(err)
			if err != nil {
				p.log.Debug("relay", "peer", p.id, "error", err)
				stream, retry = nil, time.Now().Add(relayRetryDelay)
				continue
			}
		}
		if d, ok := stream.(interface{ SetWriteDeadline(time.Time) error }); ok {
			_ = d.SetWriteDeadline(time.Now().Add(relayTimeout)) // without a deadline, the stream fails with its connection
		}
		if _, err := stream.Write(b); err != nil {
			p.log.Debug("relay", "peer", p.id, "error", err)
			drop()
		}
	}
}

func (p *proxy) recordResult(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err == nil {
		p.lastFailure = time.Time{}
	} else {
		p.lastFailure = time.Now()
	}
}

// inject passes a relayed packet to WireGuard, without guaranteeing delivery. It returns false if the proxy is closed.
func (p *proxy) inject(b []byte) bool {
	p.lastUsed.Store(time.Now().UnixNano())
	_, err := p.conn.Write(b)
	return !errors.Is(err, net.ErrClosed)
}

func (p *proxy) close() error {
	p.cancel()
	err := p.conn.Close()
	p.wg.Wait()
	return err
}

// readFrames dispatches a peer's frames until its stream ends.
func readFrames(from io.Reader, packet func([]byte), round, reset func()) error {
	r := bufio.NewReader(from)
	var header [frameHeaderLen]byte
	var b []byte // grows on demand
	for {
		if _, err := io.ReadFull(r, header[:]); err != nil {
			return err
		}
		n := int(binary.BigEndian.Uint16(header[1:]))
		if n > maxPacket {
			return fmt.Errorf("relay: frame of %d bytes exceeds the limit of %d", n, maxPacket)
		}
		b = slices.Grow(b[:0], n)[:n]
		if _, err := io.ReadFull(r, b); err != nil {
			return err
		}
		switch header[0] {
		case framePacket:
			packet(b)
		case frameRound:
			round()
		case frameReset:
			reset()
		} // ignore kinds from later versions
	}
}

// Serve reads a relay stream that a peer opened, until the stream ends.
func (p *PathManager) Serve(id string, r io.Reader) error {
	var to *proxy
	return readFrames(r, func(b []byte) {
		if to == nil {
			to = p.proxyFor(id)
		}
		if to != nil && !to.inject(b) {
			to = nil // closed because it was idle or the peer was removed; recreate on demand
		}
	}, func() { p.handleRound(id) }, func() { p.handleReset(id) })
}

func (p *PathManager) proxyFor(id string) *proxy {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed || p.relay == nil {
		return nil
	}
	peer := p.find(id)
	if peer == nil {
		return nil // unknown or removed peer
	}
	if peer.proxy == nil {
		x, err := newProxy(id, p.vpn.port(), p.relay, p.log)
		if err != nil {
			p.log.Warn("failed to start relay proxy", "error", err)
			return nil
		}
		peer.proxy = x
	}
	return peer.proxy
}

// handleRound pings a peer that has announced a round of pings. Simultaneous pings punch through the NATs at both ends.
func (p *PathManager) handleRound(id string) {
	now := time.Now()
	p.mu.Lock()
	var targets []netip.AddrPort
	var found *peerPath
	if peer := p.find(id); peer != nil && peer.state.path != PathDirect && now.Sub(peer.state.lastPingBack) >= pingInterval/2 {
		peer.state.wake(now, false)
		peer.state.lastPingBack = now
		found, targets = peer, peer.state.targets()
	}
	p.mu.Unlock()
	for _, to := range targets {
		p.ping(found, to, 0)
	}
}

// handleReset recreates a peer that reports that its handshakes go unanswered.
func (p *PathManager) handleReset(id string) {
	now := time.Now()
	p.mu.Lock()
	var target Peer
	if peer := p.find(id); peer != nil && now.Sub(peer.lastReset) >= resetRequestInterval/2 {
		peer.lastReset, target = now, peer.peer
	}
	p.mu.Unlock()
	if target.ID == "" {
		return
	}
	if err := p.vpn.resetPeer(context.Background(), target); err != nil {
		p.log.Debug("failed to reset peer", "peer", id, "error", err)
	}
}
