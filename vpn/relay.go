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

// Relay is the mesh as the relay sees it: it opens streams on which this node
// speaks and the peer only listens. Streams that peers open are given to
// Paths.Serve. It is an interface so that a test needs no mesh.
type Relay interface {
	// IsConnected tells whether the mesh is connected to the peer; it must not block.
	IsConnected(id string) bool
	// IsNeighbour tells whether the mesh stays connected to the peer when nobody needs it to; it must not block.
	IsNeighbour(id string) bool
	// RequestConn is called again and again while packets to the peer have no direct path,
	// so that the mesh connects to it and stays connected; it must not block.
	RequestConn(id string)
	Open(ctx context.Context, id string) (io.WriteCloser, error)
}

// A frame on such a stream: kind (1 byte), length (2 bytes), and as many bytes.
const (
	framePacket byte = 0 // a datagram of WireGuard's
	frameRound  byte = 1 // empty: the sender is pinging all that it knows, do so too
	frameReset  byte = 2 // empty: the sender has no session and its handshakes are not answered, forget those before
)

const (
	frameHeaderLen = 3
	// maxPacket is what WireGuard can send: more does not fit into UDP.
	maxPacket = 65535 - frameHeaderLen
	// maxDatagram is more than the largest frames of Ethernet hold. A buffer for maxPacket would be on the stack of
	// each proxy, and most members of a site that starts are relayed for a while.
	maxDatagram = 10 << 10

	// relayQueueSize is how many packets wait for the mesh; about 350 KB. More would
	// only be delay: WireGuard's traffic retransmits by itself, so the oldest goes.
	relayQueueSize = 256
	// relayIdleTimeout is how long a stream without packets stays open.
	relayIdleTimeout = time.Minute
	// relayRetryDelay is how long a peer is not asked again that could not be reached.
	relayRetryDelay = 2 * time.Second
	relayTimeout    = 10 * time.Second
)

// proxy stands in for one peer on loopback: what WireGuard sends there goes
// through the mesh, and what comes from the mesh goes to WireGuard from there.
// So the device, in the kernel or not, only ever sees one more endpoint.
type proxy struct {
	id       string
	conn     *net.UDPConn
	relay    Relay
	log      *slog.Logger
	cancel   context.CancelFunc
	wg       sync.WaitGroup
	queue    chan []byte
	lastUsed atomic.Int64 // when a packet last went either way, in ns since 1970

	mu          sync.Mutex
	lastFailure time.Time // of the last stream that could not be opened; zero: none since one was
}

func newProxy(id string, port int, relay Relay, log *slog.Logger) (*proxy, error) {
	// Connected, so that nobody else on this machine can speak in the peer's place.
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

// isHealthy tells whether the mesh has not refused lately.
func (p *proxy) isHealthy(now time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.lastFailure.IsZero() || now.Sub(p.lastFailure) > relayTimeout
}

// isIdle tells that nothing went either way for as long as a stream stays open.
func (p *proxy) isIdle(now time.Time) bool {
	return now.Sub(time.Unix(0, p.lastUsed.Load())) > relayIdleTimeout
}

// readLoop takes what WireGuard sends.
func (p *proxy) readLoop() {
	buffer := make([]byte, maxDatagram)
	for {
		n, err := p.conn.Read(buffer)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			continue // WireGuard does not listen for a moment: its port is being changed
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

// enqueue never blocks: with a full queue the oldest goes.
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

// writeLoop writes the queue to the mesh, and holds no stream that nobody needs.
func (p *proxy) writeLoop(ctx context.Context) {
	var stream io.WriteCloser
	drop := func() {
		if stream != nil {
			_ = stream.Close() // all that mattered was written, or cannot be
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
				continue // dropped, as a link that is down does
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
			_ = d.SetWriteDeadline(time.Now().Add(relayTimeout)) // a stream without deadlines ends with its connection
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

// inject gives WireGuard a packet that came through the mesh. Like any datagram it may be lost; false says that
// the proxy is closed.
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

// readFrames hands on what a peer sends until its stream ends.
func readFrames(from io.Reader, packet func([]byte), round, reset func()) error {
	r := bufio.NewReader(from)
	var header [frameHeaderLen]byte
	var b []byte // grows to what the peer really sends
	for {
		if _, err := io.ReadFull(r, header[:]); err != nil {
			return err
		}
		n := int(binary.BigEndian.Uint16(header[1:]))
		if n > maxPacket {
			return fmt.Errorf("relay: a frame of %d bytes, at most %d", n, maxPacket)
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
		} // others are a later version's
	}
}

// Serve takes a stream that a peer opened by its Relay, until it ends.
func (p *PathManager) Serve(id string, r io.Reader) error {
	var to *proxy
	return readFrames(r, func(b []byte) {
		if to == nil {
			to = p.proxyFor(id)
		}
		if to != nil && !to.inject(b) {
			to = nil // it was not needed, or the peer left the configuration; both may be back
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
		return nil // not a peer, or not any more
	}
	if peer.proxy == nil {
		x, err := newProxy(id, p.vpn.port(), p.relay, p.log)
		if err != nil {
			p.log.Warn("no relay", "error", err)
			return nil
		}
		peer.proxy = x
	}
	return peer.proxy
}

// handleRound begins one because the peer does: what both send at once opens the
// routers of both.
func (p *PathManager) handleRound(id string) {
	now := time.Now()
	p.mu.Lock()
	var targets []netip.AddrPort
	var found *peerPath
	if peer := p.find(id); peer != nil && peer.state.path != PathDirect && now.Sub(peer.state.lastPingBack) >= pingInterval/2 {
		peer.state.lastPingBack = now
		found, targets = peer, peer.state.targets()
	}
	p.mu.Unlock()
	for _, to := range targets {
		p.ping(found, to, 0)
	}
}

// handleReset makes a peer anew that has no session and whose handshakes are not taken.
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
		p.log.Debug("make a peer anew", "peer", id, "error", err)
	}
}
