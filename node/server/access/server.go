package access

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/protocol"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/roles"
)

const (
	// Limits on concurrent requests, each of which uses one stream. The web UI needs two or three.
	maxRequests, maxRequestsPerPeer = 64, 16

	readTimeout  = 30 * time.Second // to receive a request
	writeTimeout = 5 * time.Minute  // to respond; longer operations continue and are polled
	idleTimeout  = time.Minute      // between two requests
)

// Host accepts the users' streams. *p2p.Host implements it.
type Host interface {
	Handle(protocol.ID, p2p.Access, func(network.Stream))
	RemoveHandler(protocol.ID)
}

// Server serves the API and the tunnels to Kubernetes and SSH to remote users, and closes those tunnels after a user's
// role is removed or reduced.
type Server struct {
	host       Host
	listener   *streamListener
	server     *api.Server
	tunnel     *tunnel // to Kubernetes
	ssh        *tunnel
	authorizer *Authorizer

	// levels are the users' access levels at the last run. downgradedAt is when one of them was removed or reduced.
	levels       map[roles.NodeID]roles.AccessLevel
	downgradedAt time.Time
}

// Serve registers the stream handlers on host and starts serving.
func Serve(host Host, authorizer *Authorizer, ssh SSHServer, log *slog.Logger) *Server {
	l := &streamListener{
		limiter: p2p.NewLimiter(maxRequests, maxRequestsPerPeer), streams: make(chan net.Conn), closed: make(chan struct{}),
	}
	s := &Server{
		host: host, listener: l, authorizer: authorizer, tunnel: newTunnel(apiServerAddr, log), ssh: newTunnel(ssh, log),
		server: api.ServeOn(l, &http.Server{
			Handler: authorizer, ReadTimeout: readTimeout, WriteTimeout: writeTimeout, IdleTimeout: idleTimeout,
		}, log),
	}
	host.Handle(api.Protocol, p2p.AccessUser, l.handleStream)
	host.Handle(api.KubernetesProtocol, p2p.AccessUser, s.tunnel.handleStream)
	host.Handle(api.SSHProtocol, p2p.AccessUser, s.handleSSH)
	return s
}

// interruptDelay exceeds the time that a role change needs to reach Kubernetes's RBAC, so that new connections get the
// new permissions.
const interruptDelay = 15 * time.Second

// Reconcile closes all tunnels to Kubernetes after a user's role was removed or reduced. Kubernetes authorizes a
// request only when it starts, so a shell in a pod would stay open for hours. The affected tunnel cannot be singled
// out: the session may run through another user's laptop. SSH tunnels are closed at once, and only those of that user.
func (s *Server) Reconcile(_ context.Context, now *site.Snapshot) (controller.Result, error) {
	s.CloseUnauthorizedSSH()
	levels := map[roles.NodeID]roles.AccessLevel{}
	for id, user := range roles.All[roles.User](now.View, roles.PrefixUser) {
		levels[id] = user.Level
	}
	for id, before := range s.levels {
		if !levels[id].Includes(before) {
			s.downgradedAt = time.Now()
		}
	}
	s.levels = levels
	if s.downgradedAt.IsZero() {
		return controller.Result{}, nil
	}
	if left := interruptDelay - time.Since(s.downgradedAt); left > 0 {
		return controller.Result{Next: left}, nil
	}
	s.downgradedAt = time.Time{}
	s.tunnel.interrupt()
	return controller.Result{}, nil
}

// Close cancels in-flight requests and tunnels, and waits for them.
func (s *Server) Close() error {
	s.host.RemoveHandler(api.Protocol)
	s.host.RemoveHandler(api.KubernetesProtocol)
	s.host.RemoveHandler(api.SSHProtocol)
	s.tunnel.close()
	s.closeSSH()
	return s.server.Close()
}

// streamListener is a listener whose connections are streams.
type streamListener struct {
	limiter *p2p.Limiter
	streams chan net.Conn
	once    sync.Once
	closed  chan struct{}
}

func (l *streamListener) handleStream(s network.Stream) {
	release, ok := l.limiter.Acquire(s.Conn().RemotePeer())
	if !ok {
		_ = s.Reset() // over the limit
		return
	}
	select {
	case l.streams <- &limitedConn{Conn: p2p.NewStreamConn(s), release: sync.OnceFunc(release)}:
	case <-l.closed:
		release()
		_ = s.Reset()
	}
}

func (l *streamListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.streams:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *streamListener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return nil
}

func (l *streamListener) Addr() net.Addr { return streamAddr{} }

type streamAddr struct{}

func (streamAddr) Network() string { return "muster" }
func (streamAddr) String() string  { return api.Protocol }

// limitedConn releases its limiter slot when it is closed.
type limitedConn struct {
	net.Conn
	release func()
}

func (c *limitedConn) Close() error {
	defer c.release()
	return c.Conn.Close()
}

var _ io.Closer = (*Server)(nil)
