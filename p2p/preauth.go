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
	// maxPreAuthConns is how many may be at the door. What each of them sends is bounded, see preAuthConn and limitQUIC, and with
	// it what each of them costs, see BenchmarkStranger.
	maxPreAuthConns = 64

	// preAuthGracePeriod is for an honest node on a slow line: TCP, TLS and admission take five round trips.
	preAuthGracePeriod = 2 * time.Second

	// maxPreAuthBytes is twice what an honest node sends until it is admitted.
	maxPreAuthBytes = 8 << 10

	// maxPreAuthQUICBytes is more, because an honest node may be admitted, and go on, before this one has noticed. Sent byte by byte
	// it costs fifteen times as much.
	maxPreAuthQUICBytes = 32 << 10
	// quicPollInterval is how often they are counted.
	quicPollInterval = 20 * time.Millisecond
)

// newPreAuthLimiter returns the one for connections that came and are not admitted yet.
func newPreAuthLimiter() *connlimit.Limiter {
	limiter := connlimit.New(maxPreAuthConns, nil)
	limiter.SetLimit(maxPreAuthConns, preAuthGracePeriod)
	return limiter
}

// preAuthUpgrader is libp2p's upgrader with the door before it. An upgrader makes of a TCP or relayed connection one that is
// secured and has streams.
type preAuthUpgrader struct {
	transport.Upgrader
	gate *gate
}

// UpgradeGatedMaListener is how all transports but QUIC listen.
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

// acquireSlot gives a connection of which nothing but its address is known a place, unless members are at that address. Those
// who come through relays wait apart: a relay has admitted them.
func (g *gate) acquireSlot(conn manet.Conn) (*preAuthConn, bool) {
	if g.isAllowlisted(conn.RemoteMultiaddr()) {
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
	slot.OnEvict = func() { _ = raw.Close() } // nobody is told why
	return raw, limiter.Acquire(slot)
}

// preAuthConn is a connection whose other end is not admitted yet. It hands out what admission needs. The rest stays with
// the sender until the connection is let go.
type preAuthConn struct {
	manet.Conn
	remaining int           // bytes
	released  chan struct{} // closed by release
	release   func()        // called when the other end is admitted, and at the end

	gotData    atomic.Bool // the other end has said something
	negotiated atomic.Bool // it has chosen tlsProtocol, which every node of Muster does with its first words
}

// newPreAuthConn calls gone when the connection is let go.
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

// Stat is what a relay said of a connection through it.
func (c *preAuthConn) Stat() network.ConnStats {
	if relayed, ok := c.Conn.(network.ConnStat); ok {
		return relayed.Stat()
	}
	return network.ConnStats{}
}

// limitQUIC is for connections that have streams from the start. What QUIC receives cannot be left with the sender, so a
// stranger who sends too much has to go.
func (g *gate) limitQUIC(conn transport.CapableConn, role admissionRole) (release func(), err error) {
	var q *quic.Conn
	if !conn.As(&q) {
		return nil, errors.New("neither QUIC nor TCP")
	}
	if g.statusOf(conn.RemotePeer()) == identity.StatusMember {
		return func() {}, nil
	}
	if role == roleListener && g.isOwnProbe(conn.RemotePeer()) { // which a crowd at the door must not keep out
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
