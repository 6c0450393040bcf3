package connlimit

import (
	"context"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

// piece is how much of a file the kernel sends at once, in bytes.
const piece = 256 << 10

// Listen listens on TCP behind the door.
func (d *Door) Listen(ctx context.Context, network, address string) (*Listener, error) {
	inner, err := new(net.ListenConfig).Listen(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return d.Before(inner), nil
}

// Before puts the door before a listener.
func (d *Door) Before(inner net.Listener) *Listener { return &Listener{inner, d} }

// Listener hands out the connections of those who came in. Each is a [*Conn].
type Listener struct {
	net.Listener
	door *Door
}

// Accept implements net.Listener.
func (l *Listener) Accept() (net.Conn, error) {
	for {
		inner, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		c := &Conn{Conn: inner}
		c.ctx, c.cancel = context.WithCancel(context.Background())
		c.caller = Caller{From: AddressOf(inner.RemoteAddr()), End: c.end}
		if l.door.Enter(&c.caller) {
			return c, nil
		}
		c.end()
	}
}

// AddressOf returns whose a connection or a packet is; the zero address for what has none.
func AddressOf(a net.Addr) netip.Addr {
	switch a := a.(type) {
	case *net.TCPAddr:
		return a.AddrPort().Addr().Unmap()
	case *net.UDPAddr:
		return a.AddrPort().Addr().Unmap()
	}
	return netip.Addr{}
}

// Conn is a connection that has a place.
type Conn struct {
	net.Conn
	caller Caller
	leave  sync.Once
	ctx    context.Context
	cancel context.CancelFunc

	// The server of [HTTP] has bounds. Whoever carries a connection on has none: a program may wait for hours with half an
	// answer, as kubectl does while somebody reads a log page by page.
	most  int64         // bytes that are read between two answers; 0: any number
	take  time.Duration // for the caller to take what he is sent next; 0: any time
	heard atomic.Int64  // since the last answer
}

// Context ends with the connection, also when somebody else got its place.
func (c *Conn) Context() context.Context { return c.ctx }

// end breaks the connection. Its owner still has to close it.
func (c *Conn) end() {
	c.cancel()
	_ = c.Conn.Close()
}

// Close implements net.Conn.
func (c *Conn) Close() error {
	c.cancel()
	err := c.Conn.Close()
	c.leave.Do(c.caller.Leave)
	return err
}

// CloseWrite says that there is no more to come.
func (c *Conn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return c.Conn.Close()
}

// Read implements net.Conn. Whoever says more than he may is heard no further.
func (c *Conn) Read(b []byte) (int, error) {
	if c.most > 0 {
		left := c.most - c.heard.Load()
		if left <= 0 {
			return 0, io.EOF
		}
		b = b[:min(int64(len(b)), left)]
	}
	n, err := c.Conn.Read(b)
	c.heard.Add(int64(n))
	return n, err
}

// Write implements net.Conn.
func (c *Conn) Write(b []byte) (n int, err error) {
	if err := c.await(); err != nil {
		return 0, err
	}
	if n, err = c.Conn.Write(b); n > 0 {
		c.heard.Store(0)
		c.caller.Answered()
	}
	return n, err
}

// await begins the time for the caller to take the next piece.
func (c *Conn) await() error {
	if c.take == 0 {
		return nil
	}
	return c.SetWriteDeadline(time.Now().Add(c.take))
}

// ReadFrom has the kernel send a file without a copy in this process, as [net.TCPConn] does.
func (c *Conn) ReadFrom(r io.Reader) (n int64, err error) {
	part, limited := r.(*io.LimitedReader)
	if !limited {
		return io.Copy(writer{c}, r)
	}
	file, isFile := part.R.(*os.File)
	to, isTCP := c.Conn.(*net.TCPConn)
	if !isFile || !isTCP {
		return io.Copy(writer{c}, r)
	}
	for part.N > 0 && err == nil {
		next := &io.LimitedReader{R: file, N: min(part.N, piece)}
		if err := c.await(); err != nil {
			return n, err
		}
		var sent int64
		if sent, err = to.ReadFrom(next); sent == 0 {
			return n, err // the file is shorter
		}
		c.caller.Answered()
		n, part.N = n+sent, part.N-sent
	}
	return n, err
}

// writer hides ReadFrom, which would call itself.
type writer struct{ io.Writer }
