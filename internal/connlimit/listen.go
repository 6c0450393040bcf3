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

// sendfileChunkSize is the number of bytes per sendfile call.
const sendfileChunkSize = 256 << 10

// Listen returns a TCP listener that is subject to the limiter.
func (l *Limiter) Listen(ctx context.Context, network, address string) (*Listener, error) {
	inner, err := new(net.ListenConfig).Listen(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return l.WrapListener(inner), nil
}

// WrapListener applies the limiter to an existing listener.
func (l *Limiter) WrapListener(inner net.Listener) *Listener { return &Listener{inner, l} }

// Listener accepts only connections that acquire a slot. Each is a [*Conn].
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

// IPOf returns the IP address of a TCP or UDP address, and the zero address for any other.
func IPOf(a net.Addr) netip.Addr {
	switch a := a.(type) {
	case *net.TCPAddr:
		return a.AddrPort().Addr().Unmap()
	case *net.UDPAddr:
		return a.AddrPort().Addr().Unmap()
	}
	return netip.Addr{}
}

// Conn is a connection that holds a slot.
type Conn struct {
	net.Conn
	slot        Slot
	releaseOnce sync.Once
	ctx         context.Context
	cancel      context.CancelFunc

	// Only [NewHTTPServer] sets these limits. Proxied connections have none, because a client may pause for hours in
	// the middle of a response, as kubectl does when its output goes to a pager.
	readLimit    int64         // bytes between two responses; 0 means no limit
	writeTimeout time.Duration // per write; 0 means no limit
	bytesRead    atomic.Int64  // since the last response
}

// Context returns a context that is cancelled when the connection is closed or evicted.
func (c *Conn) Context() context.Context { return c.ctx }

// abort terminates the connection. Its owner must still call Close.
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

// CloseWrite shuts down the writing side, or closes the connection if it does not support half-close.
func (c *Conn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return c.Conn.Close()
}

// Read implements net.Conn. It returns io.EOF once the read limit is reached.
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

// extendWriteDeadline restarts the write timeout.
func (c *Conn) extendWriteDeadline() error {
	if c.writeTimeout == 0 {
		return nil
	}
	return c.SetWriteDeadline(time.Now().Add(c.writeTimeout))
}

// ReadFrom implements io.ReaderFrom. Like [net.TCPConn], it sends files without copying them through user space.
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
			return n, err // the file is shorter than the limit
		}
		c.slot.MarkActive()
		n, part.N = n+sent, part.N-sent
	}
	return n, err
}

// writerOnly hides ReadFrom, to prevent infinite recursion.
type writerOnly struct{ io.Writer }
