package access

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/network"

	"github.com/muster-edge/muster/k3s/upstream"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/roles"
)

// apiServerAddr is the loopback address of a master's API server.
const apiServerAddr localServer = "127.0.0.1:" + upstream.APIPort

// dialTimeout limits the connection to the target.
const dialTimeout = 5 * time.Second

// backend serves a tunnel's connection until that is closed, or ctx is cancelled.
type backend interface {
	Serve(ctx context.Context, conn p2p.HalfCloseConn) error
}

// localServer is the TCP address of a backend that authenticates the user again.
type localServer string

func (address localServer) Serve(ctx context.Context, conn p2p.HalfCloseConn) error {
	dialer := net.Dialer{Timeout: dialTimeout}
	server, err := dialer.DialContext(ctx, "tcp", string(address))
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	return p2p.Splice(conn, server.(*net.TCPConn))
}

// tunnel passes users' connections to a backend.
type tunnel struct {
	target  backend
	limiter *p2p.Limiter
	log     *slog.Logger

	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup

	mu    sync.Mutex
	conns map[network.Stream]context.CancelFunc
}

func newTunnel(to backend, log *slog.Logger) *tunnel {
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
		t.log.Debug("tunnel failed", "protocol", string(s.Protocol()), "peer", s.Conn().RemotePeer().String(), "error", err)
		_ = s.Reset() // signals the failure to the client
	}
}

func (t *tunnel) forward(s network.Stream) error {
	release, ok := t.limiter.Acquire(s.Conn().RemotePeer())
	if !ok {
		return errors.New("too many concurrent connections")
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
	serving, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	// An idle client would block shutdown. Reset the stream first: if the other connection closed first, kubectl would
	// take that for the end of the response.
	defer context.AfterFunc(ctx, func() {
		_ = s.Reset()
		stop()
	})()
	return t.target.Serve(serving, p2p.NewStreamConn(s))
}

// interrupt resets all open connections. kubectl reconnects for its next request.
func (t *tunnel) interrupt() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, cancel := range t.conns {
		cancel()
	}
}

// interruptUnless resets the connections of the users for which isAllowed returns false.
func (t *tunnel) interruptUnless(isAllowed func(roles.NodeID) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for s, cancel := range t.conns {
		if !isAllowed(roles.NodeID(s.Conn().RemotePeer().String())) {
			cancel()
		}
	}
}

func (t *tunnel) close() {
	t.cancel()
	t.wg.Wait()
}
