package voter

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"

	"github.com/muster-edge/muster/internal/wire"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity"
)

// hello is the handshake that both sides send on every Raft stream. It shows that a voter is up, and which leader it
// knows.
type hello struct {
	Version   int    `json:"version"`
	Server    string `json:"server"`           // Raft server ID of the sender
	Leader    string `json:"leader,omitempty"` // Raft server ID of the coordinator that the sender knows
	LastIndex uint64 `json:"last_index"`       // last index in the sender's log
	Probe     bool   `json:"probe,omitempty"`  // no Raft messages follow
}

const helloTimeout = 3 * time.Second

// maxHelloSize limits an encoded hello, in bytes.
const maxHelloSize = 4 << 10

// Host is the part of *p2p.Host that a voter uses.
type Host interface {
	ID() peer.ID
	Handle(proto protocol.ID, need p2p.Access, fn func(s network.Stream))
	RemoveHandler(proto protocol.ID)
	Open(ctx context.Context, to peer.ID, proto protocol.ID) (network.Stream, error)
}

// streamLayer implements raft.StreamLayer over mesh streams. Addresses name peers, so they survive changes of IP
// address.
type streamLayer struct {
	host       Host
	proto      protocol.ID
	hello      func() hello
	isAllowed  func(peer.ID) bool // whether a member may open Raft streams
	isDiskHung func() bool        // see Config

	accepted chan net.Conn
	done     chan struct{}

	mu     sync.Mutex
	closed bool
	conns  map[net.Conn]struct{} // Raft does not close inbound connections at shutdown
}

func newStreamLayer(host Host, proto protocol.ID, localHello func() hello, isAllowed func(peer.ID) bool) *streamLayer {
	return &streamLayer{
		host:      host,
		proto:     proto,
		hello:     localHello,
		isAllowed: isAllowed,
		accepted:  make(chan net.Conn),
		done:      make(chan struct{}),
		conns:     map[net.Conn]struct{}{},
	}
}

// listen starts accepting streams. It is called once Raft runs, so that a hello response implies a live voter.
func (l *streamLayer) listen() { l.host.Handle(l.proto, p2p.AccessMember, l.handle) }

// handle accepts a stream from another master. Raft trusts any peer with a higher term, so a worker with access could
// take over the site.
func (l *streamLayer) handle(s network.Stream) {
	if !l.isAllowed(s.Conn().RemotePeer()) {
		_ = s.Reset() // nothing to do on error
		return
	}
	conn, ok := l.track(s)
	if !ok {
		return
	}
	remote, err := conn.exchange(l.hello())
	if err != nil || remote.Probe {
		_ = conn.Close() // the peer sees the close regardless
		return
	}
	select {
	case l.accepted <- conn:
	case <-l.done:
		_ = conn.Close() // shutting down
	}
}

// Accept implements net.Listener.
func (l *streamLayer) Accept() (net.Conn, error) {
	select {
	case c := <-l.accepted:
		return c, nil
	case <-l.done:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener. It also closes all connections.
func (l *streamLayer) Close() error {
	l.mu.Lock()
	if !l.closed {
		l.closed = true
		l.host.RemoveHandler(l.proto)
		close(l.done)
	}
	conns := slices.Collect(maps.Keys(l.conns))
	l.mu.Unlock()
	for _, c := range conns {
		_ = c.Close() // shutting down
	}
	return nil
}

// track wraps s in a connection that Close will close. If the layer is already closed, it resets s.
func (l *streamLayer) track(s network.Stream) (*streamConn, bool) {
	conn := &streamConn{
		HalfCloseConn: p2p.NewStreamConn(s),
		layer:         l,
		in:            &deltaReader{r: bufio.NewReader(s)},
		out:           &deltaWriter{w: s},
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		_ = s.Reset() // shutting down
		return nil, false
	}
	l.conns[conn] = struct{}{}
	return conn, true
}

func (l *streamLayer) untrack(c net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.conns, c)
}

// Addr implements net.Listener. Raft uses it as the local address.
func (l *streamLayer) Addr() net.Addr { return p2p.PeerAddr(l.host.ID()) }

// Dial implements raft.StreamLayer. An address is a server ID, and Dial requires exactly that server. Otherwise a node
// that has replaced its storage would vote and acknowledge in the name of its old server.
func (l *streamLayer) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	id, ok := PeerOf(raft.ServerID(address))
	if !ok {
		return nil, fmt.Errorf("dial voter %q: not a peer ID", address)
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	conn, remote, err := l.connect(ctx, id, false)
	if err == nil && remote.Server != string(address) {
		_ = conn.Close() // wrong server
		return nil, fmt.Errorf("dial voter %s: the peer's ledger storage was replaced (different "+
			"incarnation ID)", identity.ShortID(id))
	}
	return conn, err
}

// probe exchanges hellos with another voter. It gives up dialling after helloTimeout.
func (l *streamLayer) probe(ctx context.Context, id peer.ID) (hello, error) {
	ctx, cancel := context.WithTimeout(ctx, helloTimeout)
	defer cancel()
	conn, remote, err := l.connect(ctx, id, true)
	if err != nil {
		return hello{}, err
	}
	_ = conn.Close() // the peer may have closed first
	return remote, nil
}

func (l *streamLayer) connect(ctx context.Context, id peer.ID, probe bool) (net.Conn, hello, error) {
	s, err := l.host.Open(ctx, id, l.proto)
	if err != nil {
		return nil, hello{}, fmt.Errorf("dial voter %s: %w", identity.ShortID(id), err)
	}
	conn, ok := l.track(s)
	if !ok {
		return nil, hello{}, net.ErrClosed
	}
	local := l.hello()
	local.Probe = probe
	remote, err := conn.exchange(local)
	if err != nil {
		_ = conn.Close() // the exchange error is more useful
		return nil, hello{}, fmt.Errorf("dial voter %s: %w", identity.ShortID(id), err)
	}
	return conn, remote, nil
}

// streamConn is a libp2p stream as a net.Conn.
type streamConn struct {
	p2p.HalfCloseConn
	layer *streamLayer
	in    *deltaReader
	out   *deltaWriter
}

func (c *streamConn) exchange(local hello) (hello, error) {
	if err := c.layer.checkDisk(); err != nil {
		return hello{}, err
	}
	if err := c.SetDeadline(time.Now().Add(helloTimeout)); err != nil {
		return hello{}, err
	}
	if err := wire.WriteMessage(c.HalfCloseConn, local); err != nil {
		return hello{}, err
	}
	remote, err := readHello(c.in.r)
	if err != nil {
		return hello{}, err
	}
	return remote, c.SetDeadline(time.Time{})
}

func readHello(r *bufio.Reader) (hello, error) {
	var h hello
	if err := wire.ReadMessage(r, maxHelloSize, &h); err != nil {
		return hello{}, err
	}
	if h.Version != 1 {
		return hello{}, fmt.Errorf("unsupported Raft stream version %d", h.Version)
	}
	return h, nil
}

func (c *streamConn) Read(p []byte) (int, error) { return c.in.Read(p) }

// Write fails while the disk hangs, which ends the connection at the next request or response.
func (c *streamConn) Write(p []byte) (int, error) {
	if err := c.layer.checkDisk(); err != nil {
		return 0, err
	}
	return c.out.Write(p)
}

func (l *streamLayer) checkDisk() error {
	if l.isDiskHung != nil && l.isDiskHung() {
		return errors.New("this node's disk hangs")
	}
	return nil
}

// Close closes both directions. Raft closes a connection only when it no longer needs it.
func (c *streamConn) Close() error {
	c.layer.untrack(c)
	return errors.Join(c.CloseWrite(), c.HalfCloseConn.Close())
}
