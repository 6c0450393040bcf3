package memnet

import (
	"cmp"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"
	"github.com/multiformats/go-multiaddr"
)

type stream struct {
	network.Stream
	host          *Host
	local, remote peer.ID
	proto         protocol.ID
	in, out       *pipe
	other         *stream
	count         *atomic.Int64
}

type conn struct {
	network.Conn
	local, remote peer.ID
}

func (c conn) LocalPeer() peer.ID  { return c.local }
func (c conn) RemotePeer() peer.ID { return c.remote }

func (conn) RemoteMultiaddr() multiaddr.Multiaddr { return nil }

func (s *stream) Conn() network.Conn         { return conn{local: s.local, remote: s.remote} }
func (s *stream) Protocol() protocol.ID      { return s.proto }
func (s *stream) Read(p []byte) (int, error) { return s.in.read(p) }
func (s *stream) Write(p []byte) (int, error) {
	n, err := s.out.write(p)
	s.count.Add(int64(n))
	return n, err
}
func (s *stream) CloseWrite() error { s.out.finish(io.EOF); return nil }
func (s *stream) CloseRead() error  { s.in.fail(io.ErrClosedPipe); return nil }

// Close returns an error if the other side closed first, as in QUIC.
func (s *stream) Close() error {
	s.unregister()
	err := s.out.failure()
	s.out.finish(io.EOF)
	s.in.fail(io.ErrClosedPipe)
	return err
}

func (s *stream) Reset() error {
	s.unregister()
	s.other.unregister()
	s.in.fail(network.ErrReset)
	s.out.fail(network.ErrReset)
	return nil
}

func (s *stream) unregister() {
	s.host.net.mu.Lock()
	defer s.host.net.mu.Unlock()
	delete(s.host.streams, s)
}

func (s *stream) SetDeadline(t time.Time) error {
	s.in.setDeadline(t)
	return nil // writes never block here
}
func (s *stream) SetReadDeadline(t time.Time) error { s.in.setDeadline(t); return nil }
func (s *stream) SetWriteDeadline(time.Time) error  { return nil }

// pipe is one direction of a stream, with an unbounded buffer.
type pipe struct {
	mu           sync.Mutex
	cond         *sync.Cond
	buf          []byte
	eofErr       error // returned once buf is drained
	resetErr     error // returned immediately
	readDeadline time.Time
	timer        *time.Timer
}

// failure returns the error that the pipe was reset with, or nil.
func (p *pipe) failure() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.resetErr
}

func newPipe() *pipe {
	p := &pipe{}
	p.cond = sync.NewCond(&p.mu)
	return p
}

func (p *pipe) write(b []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.resetErr != nil {
		return 0, p.resetErr
	}
	if p.eofErr != nil {
		return 0, io.ErrClosedPipe
	}
	p.buf = append(p.buf, b...)
	p.cond.Broadcast()
	return len(b), nil
}

func (p *pipe) read(b []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for {
		switch {
		case p.resetErr != nil:
			return 0, p.resetErr
		case len(p.buf) > 0:
			n := copy(b, p.buf)
			p.buf = p.buf[n:]
			return n, nil
		case p.eofErr != nil:
			return 0, p.eofErr
		case !p.readDeadline.IsZero() && !time.Now().Before(p.readDeadline):
			return 0, os.ErrDeadlineExceeded
		}
		p.cond.Wait()
	}
}

func (p *pipe) finish(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.eofErr = cmp.Or(p.eofErr, err)
	p.stopTimer()
	p.cond.Broadcast()
}

func (p *pipe) fail(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.resetErr = cmp.Or(p.resetErr, err)
	p.stopTimer()
	p.cond.Broadcast()
}

func (p *pipe) setDeadline(t time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stopTimer()
	p.readDeadline = t
	if !t.IsZero() && p.resetErr == nil {
		p.timer = time.AfterFunc(time.Until(t)+time.Millisecond, p.cond.Broadcast)
	}
	p.cond.Broadcast()
}

func (p *pipe) stopTimer() {
	if p.timer != nil {
		p.timer.Stop()
		p.timer = nil
	}
}
