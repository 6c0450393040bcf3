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

// sendfileChunkSize is how much of a file the kernel sends at once, in bytes.
const sendfileChunkSize = 256 << 10

// Listen listens on TCP behind the door.
func (l *Limiter) Listen(ctx context.Context, network, address string) (*Listener, error) {
	inner, err := new(net.ListenConfig).Listen(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return l.WrapListener(inner), nil
}

// WrapListener puts the door before a listener.
func (l *Limiter) WrapListener(inner net.Listener) *Listener { return &Listener{inner, l} }

// Listener hands out the connections of those who came in. Each is a [*Conn].
type Listener struct {
	net.Listener
	limiter *Limiter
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
		c.slot = Slot{Source: IPOf(inner.RemoteAddr()), OnEvict: c.abort}
		if l.limiter.Acquire(&c.slot) {
			return c, nil
		}
		c.abort()
	}
}

// IPOf returns whose a connection or a packet is; the zero address for what has none.
func IPOf(a net.Addr) netip.Addr {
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
	slot        Slot
	releaseOnce sync.Once
	ctx         context.Context
	cancel      context.CancelFunc

	// The server of [NewHTTPServer] has bounds. Whoever carries a connection on has none: a program may wait for hours with half an
	// answer, as kubectl does while somebody reads a log page by page.
	readLimit    int64         // bytes that are read between two answers; 0: any number
	writeTimeout time.Duration // for the caller to take what he is sent next; 0: any time
	bytesRead    atomic.Int64  // since the last answer
}

// Context ends with the connection, also when somebody else got its place.
func (c *Conn) Context() context.Context { return c.ctx }

// abort breaks the connection. Its owner still has to close it.
func (c *Conn) abort() {
	c.cancel()
	_ = c.Conn.Close()
}

// Close implements net.Conn.
func (c *Conn) Close() error {
	c.cancel()
	err := c.Conn.Close()
	c.releaseOnce.Do(c.slot.Release)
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
	if c.readLimit > 0 {
		left := c.readLimit - c.bytesRead.Load()
		if left <= 0 {
			return 0, io.EOF
		}
		b = b[:min(int64(len(b)), left)]
	}
	n, err := c.Conn.Read(b)
	c.bytesRead.Add(int64(n))
	return n, err
}

// Write implements net.Conn.
func (c *Conn) Write(b []byte) (n int, err error) {
	if err := c.extendWriteDeadline(); err != nil {
		return 0, err
	}
	if n, err = c.Conn.Write(b); n > 0 {
		c.bytesRead.Store(0)
		c.slot.MarkActive()
	}
	return n, err
}

// extendWriteDeadline begins the time for the caller to take the next piece.
func (c *Conn) extendWriteDeadline() error {
	if c.writeTimeout == 0 {
		return nil
	}
	return c.SetWriteDeadline(time.Now().Add(c.writeTimeout))
}

// ReadFrom has the kernel send a file without a copy in this process, as [net.TCPConn] does.
func (c *Conn) ReadFrom(r io.Reader) (n int64, err error) {
	part, limited := r.(*io.LimitedReader)
	if !limited {
		return io.Copy(writerOnly{c}, r)
	}
	file, isFile := part.R.(*os.File)
	to, isTCP := c.Conn.(*net.TCPConn)
	if !isFile || !isTCP {
		return io.Copy(writerOnly{c}, r)
	}
	for part.N > 0 && err == nil {
		next := &io.LimitedReader{R: file, N: min(part.N, sendfileChunkSize)}
		if err := c.extendWriteDeadline(); err != nil {
			return n, err
		}
		var sent int64
		if sent, err = to.ReadFrom(next); sent == 0 {
			return n, err // the file is shorter
		}
		c.slot.MarkActive()
		n, part.N = n+sent, part.N-sent
	}
	return n, err
}

// writerOnly hides ReadFrom, which would call itself.
type writerOnly struct{ io.Writer }
