package access

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/network"

	"github.com/muster-edge/muster/node/k3s/upstream"
	"github.com/muster-edge/muster/p2p"
)

// apiServerAddr is where K3s's API server answers on a master's own loopback.
const apiServerAddr = "127.0.0.1:" + upstream.APIPort

// dialTimeout is for the API server to take a connection.
const dialTimeout = 5 * time.Second

// tunnel carries operators' connections to the API server of this machine. Kubernetes judges them, by their
// certificates.
type tunnel struct {
	target  string
	limiter *p2p.Limiter
	log     *slog.Logger

	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup

	mu    sync.Mutex
	conns map[network.Stream]context.CancelFunc
}

func newTunnel(to string, log *slog.Logger) *tunnel {
	ctx, cancel := context.WithCancel(context.Background())
	return &tunnel{
		target: to, limiter: p2p.NewLimiter(maxRequests, maxRequestsPerPeer), log: log, ctx: ctx, cancel: cancel,
		conns: map[network.Stream]context.CancelFunc{},
	}
}

func (t *tunnel) handleStream(s network.Stream) {
	t.wg.Add(1)
	defer t.wg.Done()
	if err := t.forward(s); err != nil {
		t.log.Debug("an operator's connection to Kubernetes ended", "peer", s.Conn().RemotePeer().String(), "error", err)
		_ = s.Reset() // whoever is there sees that it broke
	}
}

func (t *tunnel) forward(s network.Stream) error {
	release, ok := t.limiter.Acquire(s.Conn().RemotePeer())
	if !ok {
		return errors.New("too many at once")
	}
	defer release()
	ctx, cancel := context.WithCancel(t.ctx)
	defer cancel()
	t.mu.Lock()
	t.conns[s] = cancel
	t.mu.Unlock()
	defer func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.conns, s)
	}()
	dialer := net.Dialer{Timeout: dialTimeout}
	server, err := dialer.DialContext(ctx, "tcp", t.target)
	if err != nil {
		return err
	}
	// A client that is silent would keep the node from ending. Break the stream first: kubectl would take the end of the
	// other connection for the end of the answer.
	defer context.AfterFunc(ctx, func() { _, _ = s.Reset(), server.Close() })()
	return p2p.Splice(p2p.NewStreamConn(s), server.(*net.TCPConn))
}

// interrupt breaks what is open. kubectl connects anew when it is asked the next time.
func (t *tunnel) interrupt() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, cancel := range t.conns {
		cancel()
	}
}

func (t *tunnel) close() {
	t.cancel()
	t.wg.Wait()
}
