package p2p

import (
	"context"
	"net"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/transport"
	"github.com/multiformats/go-multiaddr"
)

// admittingQUIC also ends its dials when the swarm closes it. The swarm does not wait for them, and a dial that starts
// after libp2p has closed its UDP sockets would open a new one, which nothing closes.
type admittingQUIC struct {
	admittingTransport
	handshakes *TaskGroup
}

func (t *admittingQUIC) Dial(
	ctx context.Context, addr multiaddr.Multiaddr, p peer.ID,
) (transport.CapableConn, error) {
	start := time.Now()
	progress := t.gate.dials.get(p)
	conn, err := t.connect(ctx, addr, p)
	if err != nil {
		return nil, err
	}
	t.gate.dialRanker.observe(time.Since(start))
	progress.responded.Store(true)
	if err := progress.lock(ctx); err != nil {
		_ = conn.Close() // another address of the peer has won
		return nil, err
	}
	admitted, err := t.gate.admitConn(ctx, conn, roleDialer)
	if err != nil {
		progress.fail()
	}
	return admitted, err
}

// connect performs the QUIC handshake. It returns net.ErrClosed after Close.
func (t *admittingQUIC) connect(
	ctx context.Context, addr multiaddr.Multiaddr, p peer.ID,
) (transport.CapableConn, error) {
	if !t.handshakes.enter() {
		return nil, net.ErrClosed
	}
	defer t.handshakes.wg.Done()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(t.handshakes.Ctx, cancel)
	defer stop()
	return t.Transport.Dial(ctx, addr, p)
}

// Close cancels the handshakes in progress, and waits for them.
func (t *admittingQUIC) Close() error {
	t.handshakes.Stop()
	t.handshakes.Wait()
	return nil
}
