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
	// maxStrangers is how many may be at the door. What each of them sends is bounded, see heldConn and holdQUIC, and with
	// it what each of them costs, see BenchmarkStranger.
	maxStrangers = 64

	// strangerPatience is for an honest node on a slow line: TCP, TLS and admission take five round trips.
	strangerPatience = 2 * time.Second

	// heldBytes is twice what an honest node sends until it is admitted.
	heldBytes = 8 << 10

	// quicBytes is more, because an honest node may be admitted, and go on, before this one has noticed. Sent byte by byte
	// it costs fifteen times as much.
	quicBytes = 32 << 10
	// quicGlance is how often they are counted.
	quicGlance = 20 * time.Millisecond
)

// newDoor returns the one for connections that came and are not admitted yet.
func newDoor() *connlimit.Door {
	d := connlimit.New(maxStrangers, nil)
	d.Bound(maxStrangers, strangerPatience)
	return d
}

// doorkeeper is libp2p's upgrader with the door before it. An upgrader makes of a TCP or relayed connection one that is
// secured and has streams.
type doorkeeper struct {
	transport.Upgrader
	gate *gate
}

// UpgradeGatedMaListener is how all transports but QUIC listen.
func (k doorkeeper) UpgradeGatedMaListener(t transport.Transport, l transport.GatedMaListener) transport.Listener {
	return k.Upgrader.UpgradeGatedMaListener(t, doorListener{l, k.gate})
}

type doorListener struct {
	transport.GatedMaListener
	gate *gate
}

func (l doorListener) Accept() (manet.Conn, network.ConnManagementScope, error) {
	for {
		conn, scope, err := l.GatedMaListener.Accept()
		if err != nil {
			return nil, nil, err
		}
		if held, ok := l.gate.enter(conn); ok {
			return held, scope, nil
		}
		l.gate.refusals.note("", conn.RemoteMultiaddr(), roleListener, errCrowded)
		_ = conn.Close()
		scope.Done()
	}
}

// enter gives a connection of which nothing but its address is known a place, unless members are at that address. Those
// who come through relays wait apart: a relay has admitted them.
func (g *gate) enter(conn manet.Conn) (*heldConn, bool) {
	if g.favoured(conn.RemoteMultiaddr()) {
		return hold(conn, func() {}), true
	}
	d := g.door
	if address.IsCircuit(conn.RemoteMultiaddr()) {
		d = g.relayed
	}
	caller := &connlimit.Caller{From: address.IP(conn.RemoteMultiaddr())}
	var held *heldConn
	held = hold(conn, func() {
		caller.Leave()
		if held.heard.Load() && !held.chosen.Load() {
			g.refusals.note("", conn.RemoteMultiaddr(), roleListener, ErrNotMuster)
		}
	})
	caller.End = func() { _ = held.Close() } // nobody is told why
	return held, d.Enter(caller)
}

// heldConn is a connection whose other end is not admitted yet. It hands out what admission needs. The rest stays with
// the sender until the connection is let go.
type heldConn struct {
	manet.Conn
	left  int           // bytes
	free  chan struct{} // closed by letGo
	letGo func()        // called when the other end is admitted, and at the end

	heard  atomic.Bool // the other end has said something
	chosen atomic.Bool // it has chosen tlsAdmission, which every node of Muster does with its first words
}

// hold calls gone when the connection is let go.
func hold(conn manet.Conn, gone func()) *heldConn {
	held := &heldConn{Conn: conn, left: heldBytes, free: make(chan struct{})}
	held.letGo = sync.OnceFunc(func() {
		close(held.free)
		gone()
	})
	return held
}

func (c *heldConn) Read(b []byte) (int, error) {
	if c.left == 0 {
		<-c.free
		return c.Conn.Read(b)
	}
	n, err := c.Conn.Read(b[:min(len(b), c.left)])
	c.left -= n
	if n > 0 {
		c.heard.Store(true)
	}
	return n, err
}

func (c *heldConn) Close() error {
	err := c.Conn.Close()
	c.letGo()
	return err
}

// Stat is what a relay said of a connection through it.
func (c *heldConn) Stat() network.ConnStats {
	if relayed, ok := c.Conn.(network.ConnStat); ok {
		return relayed.Stat()
	}
	return network.ConnStats{}
}

// holdQUIC is for connections that have streams from the start. What QUIC receives cannot be left with the sender, so a
// stranger who sends too much has to go.
func (g *gate) holdQUIC(conn transport.CapableConn, role admissionRole) (letGo func(), err error) {
	var q *quic.Conn
	if !conn.As(&q) {
		return nil, errors.New("neither QUIC nor TCP")
	}
	if g.standing(conn.RemotePeer()) == identity.StandingMember {
		return func() {}, nil
	}
	if role == roleListener && g.ourselves(conn.RemotePeer()) { // which a crowd at the door must not keep out
		return nil, errLeft
	}
	leave := func() {}
	if role == roleListener {
		caller := &connlimit.Caller{From: address.IP(conn.RemoteMultiaddr()), End: func() { _ = conn.Close() }}
		if !g.door.Enter(caller) {
			return nil, errCrowded
		}
		leave = caller.Leave
	}
	done := make(chan struct{})
	var counting sync.WaitGroup
	counting.Go(func() {
		glance := time.NewTicker(quicGlance)
		defer glance.Stop()
		for q.ConnectionStats().BytesReceived <= quicBytes {
			select {
			case <-done:
				return
			case <-glance.C:
			}
		}
		_ = conn.Close()
	})
	return func() {
		close(done)
		counting.Wait()
		leave()
	}, nil
}
