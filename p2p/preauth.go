package p2p

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/transport"
	manet "github.com/multiformats/go-multiaddr/net"
	"github.com/quic-go/quic-go"

	"github.com/muster-edge/muster/internal/connlimit"
	"github.com/muster-edge/muster/p2p/address"
	"github.com/muster-edge/muster/p2p/identity"
)

const (
	// maxPreAuthConns bounds concurrent unauthenticated connections. preAuthConn and limitQUIC bound what each may
	// send, and therefore what it costs; see BenchmarkUnauthenticatedPeer.
	maxPreAuthConns = 64

	// preAuthGracePeriod protects an honest node on a slow link from eviction. TCP, TLS and admission take five round
	// trips.
	preAuthGracePeriod = 2 * time.Second

	// maxPreAuthBytes is twice what an honest node sends before it is admitted.
	maxPreAuthBytes = 8 << 10

	// maxPreAuthQUICBytes is higher, because an honest peer may complete admission and send more before this side has
	// finished. Data sent one byte at a time costs fifteen times its size.
	maxPreAuthQUICBytes = 32 << 10
	// quicPollInterval is how often the received bytes are checked.
	quicPollInterval = 20 * time.Millisecond
)

// newPreAuthLimiter returns a limiter for inbound connections that are not yet admitted.
func newPreAuthLimiter() *connlimit.Limiter {
	limiter := connlimit.New(maxPreAuthConns, nil)
	limiter.SetLimit(maxPreAuthConns, preAuthGracePeriod)
	return limiter
}

// preAuthUpgrader adds the connection limiter to libp2p's upgrader, which adds security and multiplexing to TCP and
// relayed connections.
type preAuthUpgrader struct {
	transport.Upgrader
	gate *gate
}

// UpgradeGatedMaListener wraps the listeners of all transports except QUIC.
func (u preAuthUpgrader) UpgradeGatedMaListener(t transport.Transport, l transport.GatedMaListener) transport.Listener {
	return u.Upgrader.UpgradeGatedMaListener(t, preAuthListener{l, u.gate})
}

type preAuthListener struct {
	transport.GatedMaListener
	gate *gate
}

func (l preAuthListener) Accept() (manet.Conn, network.ConnManagementScope, error) {
	for {
		conn, scope, err := l.GatedMaListener.Accept()
		if err != nil {
			return nil, nil, err
		}
		if raw, ok := l.gate.acquireSlot(conn); ok {
			return raw, scope, nil
		}
		l.gate.refusals.record("", conn.RemoteMultiaddr(), roleListener, errTooManyConns)
		_ = conn.Close()
		scope.Done()
	}
}

// acquireSlot takes a slot for a new connection, unless it comes from a member's address. Relayed connections have a
// separate limiter, because a relay has already admitted them. Calls are limited by their listener.
func (g *gate) acquireSlot(conn manet.Conn) (*preAuthConn, bool) {
	if address.IsCall(conn.RemoteMultiaddr()) || g.isAllowlisted(conn.RemoteMultiaddr()) {
		return newPreAuthConn(conn, func() {}), true
	}
	limiter := g.limiter
	if address.IsCircuit(conn.RemoteMultiaddr()) {
		limiter = g.relayLimiter
	}
	slot := &connlimit.Slot{Source: address.IP(conn.RemoteMultiaddr())}
	var raw *preAuthConn
	raw = newPreAuthConn(conn, func() {
		slot.Release()
		if raw.gotData.Load() && !raw.negotiated.Load() {
			g.refusals.record("", conn.RemoteMultiaddr(), roleListener, ErrBadProtocol)
		}
	})
	slot.OnEvict = func() { _ = raw.Close() } // the peer gets no reason
	return raw, limiter.Acquire(slot)
}

// preAuthConn is a connection whose peer is not yet admitted. It reads at most maxPreAuthBytes, and then blocks until
// it is released, which leaves further data with the sender.
type preAuthConn struct {
	manet.Conn
	remaining int           // bytes
	released  chan struct{} // closed by release
	release   func()        // called on admission and on Close

	gotData    atomic.Bool // the peer has sent data
	negotiated atomic.Bool // the peer chose tlsProtocol, as every Muster node does first
}

// newPreAuthConn wraps conn. It calls onRelease once, on admission or Close.
func newPreAuthConn(conn manet.Conn, onRelease func()) *preAuthConn {
	raw := &preAuthConn{Conn: conn, remaining: maxPreAuthBytes, released: make(chan struct{})}
	raw.release = sync.OnceFunc(func() {
		close(raw.released)
		onRelease()
	})
	return raw
}

func (c *preAuthConn) Read(b []byte) (int, error) {
	if c.remaining == 0 {
		<-c.released
		return c.Conn.Read(b)
	}
	n, err := c.Conn.Read(b[:min(len(b), c.remaining)])
	c.remaining -= n
	if n > 0 {
		c.gotData.Store(true)
	}
	return n, err
}

func (c *preAuthConn) Close() error {
	err := c.Conn.Close()
	c.release()
	return err
}

// Stat returns the stats of a relayed connection, and the zero value for any other.
func (c *preAuthConn) Stat() network.ConnStats {
	if relayed, ok := c.Conn.(network.ConnStat); ok {
		return relayed.Stat()
	}
	return network.ConnStats{}
}

// limitQUIC applies the pre-authentication limits to a QUIC connection. QUIC receives data whether or not it is read,
// so an unauthenticated peer that sends too much is disconnected.
func (g *gate) limitQUIC(conn transport.CapableConn, role admissionRole) (release func(), err error) {
	var q *quic.Conn
	if !conn.As(&q) {
		return nil, errors.New("connection is neither QUIC nor TCP")
	}
	if g.statusOf(conn.RemotePeer()) == identity.StatusMember {
		return func() {}, nil
	}
	if role == roleListener && g.isOwnProbe(conn.RemotePeer()) { // must be noticed even if all slots are taken
		return nil, errNoHello
	}
	releaseSlot := func() {}
	if role == roleListener {
		slot := &connlimit.Slot{Source: address.IP(conn.RemoteMultiaddr()), OnEvict: func() { _ = conn.Close() }}
		if !g.limiter.Acquire(slot) {
			return nil, errTooManyConns
		}
		releaseSlot = slot.Release
	}
	done := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		ticker := time.NewTicker(quicPollInterval)
		defer ticker.Stop()
		for q.ConnectionStats().BytesReceived <= maxPreAuthQUICBytes {
			select {
			case <-done:
				return
			case <-ticker.C:
			}
		}
		_ = conn.Close()
	})
	return func() {
		close(done)
		wg.Wait()
		releaseSlot()
	}, nil
}
