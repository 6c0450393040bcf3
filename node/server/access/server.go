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
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/roles"
)

const (
	// Requests at a time; each has a stream. An open page needs two or three.
	maxRequests, maxRequestsEach = 64, 16

	readTime   = 30 * time.Second // for a request to come in
	answerTime = 5 * time.Minute  // for it to be answered; what takes longer goes on, and is asked about
	idleTime   = time.Minute      // between two requests
)

// Host is where operators come in; *p2p.Host is one.
type Host interface {
	Handle(protocol.ID, p2p.Access, func(network.Stream))
	RemoveHandler(protocol.ID)
}

// Server answers operators.
type Server struct {
	host   Host
	door   *door
	server *api.Server
	tunnel *tunnel

	// rights are those that Run saw last, lessened is when one of them ended or became a lesser one.
	rights   map[roles.NodeID]roles.Right
	lessened time.Time
}

// Serve answers from now on.
func Serve(host Host, guard *Guard, log *slog.Logger) *Server {
	d := &door{
		busy: p2p.NewLimiter(maxRequests, maxRequestsEach), streams: make(chan net.Conn), closed: make(chan struct{}),
	}
	t := newTunnel(apiServer, log)
	host.Handle(api.Protocol, p2p.AccessUser, d.enter)
	host.Handle(api.KubernetesProtocol, p2p.AccessUser, t.enter)
	return &Server{host: host, door: d, tunnel: t, server: api.ServeOn(d, &http.Server{
		Handler: guard, ReadTimeout: readTime, WriteTimeout: answerTime, IdleTimeout: idleTime,
	}, log)}
}

// interruptAfter is longer than Kubernetes takes to hear what operators may. Who connects anew is judged by that.
const interruptAfter = 15 * time.Second

// Run interrupts all connections to Kubernetes after somebody's role has ended or become a lesser one. Kubernetes
// judges a request when it begins, so a shell in a pod would stay open for hours. Nobody sees whose it is: it may go
// through the laptop of somebody else.
func (s *Server) Run(_ context.Context, now *site.Snapshot) ([]string, error) {
	rights := map[roles.NodeID]roles.Right{}
	for id, operator := range roles.All[roles.Operator](now.View, roles.PrefixOperator) {
		rights[id] = operator.Right
	}
	for id, before := range s.rights {
		if !rights[id].Includes(before) {
			s.lessened = time.Now()
		}
	}
	if s.rights = rights; !s.lessened.IsZero() && time.Since(s.lessened) >= interruptAfter {
		s.lessened = time.Time{}
		s.tunnel.interrupt()
	}
	return nil, nil
}

// Close ends what is being answered, and waits for it.
func (s *Server) Close() error {
	s.host.RemoveHandler(api.Protocol)
	s.host.RemoveHandler(api.KubernetesProtocol)
	s.tunnel.close()
	return s.server.Close()
}

// door is a listener whose connections are streams.
type door struct {
	busy    *p2p.Limiter
	streams chan net.Conn
	once    sync.Once
	closed  chan struct{}
}

func (d *door) enter(s network.Stream) {
	leave, ok := d.busy.Acquire(s.Conn().RemotePeer())
	if !ok {
		_ = s.Reset() // refusing is all there is to do
		return
	}
	select {
	case d.streams <- &visit{Conn: p2p.NewStreamConn(s), leave: sync.OnceFunc(leave)}:
	case <-d.closed:
		leave()
		_ = s.Reset()
	}
}

func (d *door) Accept() (net.Conn, error) {
	select {
	case c := <-d.streams:
		return c, nil
	case <-d.closed:
		return nil, net.ErrClosed
	}
}

func (d *door) Close() error {
	d.once.Do(func() { close(d.closed) })
	return nil
}

func (d *door) Addr() net.Addr { return doorAddr{} }

type doorAddr struct{}

func (doorAddr) Network() string { return "muster" }
func (doorAddr) String() string  { return api.Protocol }

// visit gives its place back when it ends.
type visit struct {
	net.Conn
	leave func()
}

func (v *visit) Close() error {
	defer v.leave()
	return v.Conn.Close()
}

var _ io.Closer = (*Server)(nil)
