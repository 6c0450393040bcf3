package p2p

import (
	"context"
	"sync"

	"github.com/libp2p/go-libp2p"
	"github.com/libp2p/go-libp2p/core/connmgr"
	"github.com/libp2p/go-libp2p/core/crypto"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/pnet"
	"github.com/libp2p/go-libp2p/core/transport"
	libp2ptls "github.com/libp2p/go-libp2p/p2p/security/tls"
	libp2pquic "github.com/libp2p/go-libp2p/p2p/transport/quic"
	"github.com/libp2p/go-libp2p/p2p/transport/quicreuse"
	"github.com/libp2p/go-libp2p/p2p/transport/tcp"
	"github.com/multiformats/go-multiaddr"
)

// admittingTransports returns libp2p's QUIC and TCP transports with admission. It stores TCP's upgrader in upgrader,
// because relayed connections need it too.
func admittingTransports(g *gate, upgrader *transport.Upgrader) libp2p.Option {
	return libp2p.ChainOptions(
		libp2p.Transport(func(
			key crypto.PrivKey, cm *quicreuse.ConnManager, psk pnet.PSK, gater connmgr.ConnectionGater,
			rcmgr network.ResourceManager,
		) (*admittingQUIC, error) {
			template, err := newCertTemplate()
			if err != nil {
				return nil, err
			}
			inner, err := libp2pquic.NewTransport(key, cm, psk, gater, rcmgr,
				libp2pquic.WithTLSIdentityOption(libp2ptls.WithCertTemplate(template)))
			return &admittingQUIC{admittingTransport{Transport: inner, gate: g}, NewTaskGroup(context.Background())}, err
		}),
		libp2p.Transport(func(shared transport.Upgrader, rcmgr network.ResourceManager) (*admittingTCP, error) {
			*upgrader = preAuthUpgrader{shared, g}
			inner, err := tcp.NewTCPTransport(*upgrader, rcmgr, nil)
			return &admittingTCP{admittingTransport{Transport: inner, gate: g}, inner}, err
		}),
	)
}

// admittingTransport returns only connections that have passed admission.
type admittingTransport struct {
	transport.Transport
	gate *gate
}

func (t *admittingTransport) Dial(
	ctx context.Context, addr multiaddr.Multiaddr, p peer.ID,
) (transport.CapableConn, error) {
	if err := t.gate.dials.get(p).waitForQUIC(ctx); err != nil {
		return nil, err
	}
	conn, err := t.Transport.Dial(ctx, addr, p)
	if err != nil {
		return nil, err
	}
	return t.gate.admitConn(ctx, conn, roleDialer)
}

func (t *admittingTransport) Listen(addr multiaddr.Multiaddr) (transport.Listener, error) {
	inner, err := t.Transport.Listen(addr)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	l := &admittingListener{
		Listener: inner, gate: t.gate, ctx: ctx, cancel: cancel,
		admitted: make(chan transport.CapableConn), failed: make(chan struct{}),
	}
	l.wg.Go(l.acceptLoop)
	return l, nil
}

// admittingTCP also forwards dial progress updates, which the swarm uses to pace dials to a peer's other addresses.
type admittingTCP struct {
	admittingTransport
	tcp *tcp.TcpTransport
}

func (t *admittingTCP) DialWithUpdates(
	ctx context.Context, addr multiaddr.Multiaddr, p peer.ID, updates chan<- transport.DialUpdate,
) (transport.CapableConn, error) {
	if err := t.gate.dials.get(p).waitForQUIC(ctx); err != nil {
		return nil, err
	}
	conn, err := t.tcp.DialWithUpdates(ctx, addr, p, updates)
	if err != nil {
		return nil, err
	}
	return t.gate.admitConn(ctx, conn, roleDialer)
}

// admittingListener runs admission on inbound connections concurrently, and returns those that pass.
type admittingListener struct {
	transport.Listener
	gate     *gate
	ctx      context.Context
	cancel   context.CancelFunc
	wg       sync.WaitGroup
	admitted chan transport.CapableConn
	failed   chan struct{} // closed after err is set, when the inner Accept fails
	err      error
}

func (l *admittingListener) Accept() (transport.CapableConn, error) {
	select {
	case conn := <-l.admitted:
		return conn, nil
	case <-l.failed:
		return nil, l.err
	}
}

func (l *admittingListener) Close() error {
	l.cancel()
	err := l.Listener.Close()
	l.wg.Wait()
	return err
}

func (l *admittingListener) acceptLoop() {
	defer close(l.failed)
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			l.err = err
			return
		}
		l.wg.Go(func() {
			admitted, err := l.gate.admitConn(l.ctx, conn, roleListener)
			if err != nil {
				return // recorded by the gate
			}
			select {
			case l.admitted <- admitted:
			case <-l.ctx.Done():
				_ = admitted.Close() // shutting down
			}
		})
	}
}
