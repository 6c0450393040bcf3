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

// apiServer is where K3s's API server answers on a master's own loopback.
const apiServer = "127.0.0.1:" + upstream.APIPort

// reachTime is for the API server to take a connection.
const reachTime = 5 * time.Second

// tunnel carries operators' connections to the API server of this machine. Kubernetes judges them, by their
// certificates.
type tunnel struct {
	to   string
	busy *p2p.Limiter
	log  *slog.Logger

	ctx  context.Context
	end  context.CancelFunc
	open sync.WaitGroup

	mu    sync.Mutex
	conns map[network.Stream]context.CancelFunc
}

func newTunnel(to string, log *slog.Logger) *tunnel {
	ctx, end := context.WithCancel(context.Background())
	return &tunnel{
		to: to, busy: p2p.NewLimiter(maxRequests, maxRequestsEach), log: log, ctx: ctx, end: end,
		conns: map[network.Stream]context.CancelFunc{},
	}
}

func (t *tunnel) enter(s network.Stream) {
	t.open.Add(1)
	defer t.open.Done()
	if err := t.carry(s); err != nil {
		t.log.Debug("an operator's connection to Kubernetes ended", "peer", s.Conn().RemotePeer().String(), "error", err)
		_ = s.Reset() // whoever is there sees that it broke
	}
}

func (t *tunnel) carry(s network.Stream) error {
	leave, ok := t.busy.Acquire(s.Conn().RemotePeer())
	if !ok {
		return errors.New("too many at once")
	}
	defer leave()
	ctx, end := context.WithCancel(t.ctx)
	defer end()
	t.mu.Lock()
	t.conns[s] = end
	t.mu.Unlock()
	defer func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.conns, s)
	}()
	dialer := net.Dialer{Timeout: reachTime}
	server, err := dialer.DialContext(ctx, "tcp", t.to)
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
	for _, end := range t.conns {
		end()
	}
}

func (t *tunnel) close() {
	t.end()
	t.open.Wait()
}
