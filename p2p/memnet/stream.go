package memnet

import (
	"io"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"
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

// Close fails when the other side closed first, as QUIC's does.
func (s *stream) Close() error {
	s.forget()
	err := s.out.failure()
	s.out.finish(io.EOF)
	s.in.fail(io.ErrClosedPipe)
	return err
}

func (s *stream) Reset() error {
	s.forget()
	s.other.forget()
	s.in.fail(network.ErrReset)
	s.out.fail(network.ErrReset)
	return nil
}

func (s *stream) forget() {
	s.host.net.mu.Lock()
	defer s.host.net.mu.Unlock()
	delete(s.host.streams, s)
}

func (s *stream) SetDeadline(t time.Time) error {
	s.in.deadline(t)
	return nil // writes never block here
}
func (s *stream) SetReadDeadline(t time.Time) error { s.in.deadline(t); return nil }
func (s *stream) SetWriteDeadline(time.Time) error  { return nil }

// pipe is one direction of a stream, with a buffer without bounds.
type pipe struct {
	mu     sync.Mutex
	wake   *sync.Cond
	buf    []byte
	end    error // after the buffer
	broken error // at once
	until  time.Time
	timer  *time.Timer
}

// failure is why writes fail, nil while they do not.
func (p *pipe) failure() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.broken
}

func newPipe() *pipe {
	p := &pipe{}
	p.wake = sync.NewCond(&p.mu)
	return p
}

func (p *pipe) write(b []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.broken != nil {
		return 0, p.broken
	}
	if p.end != nil {
		return 0, io.ErrClosedPipe
	}
	p.buf = append(p.buf, b...)
	p.wake.Broadcast()
	return len(b), nil
}

func (p *pipe) read(b []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for {
		switch {
		case p.broken != nil:
			return 0, p.broken
		case len(p.buf) > 0:
			n := copy(b, p.buf)
			p.buf = p.buf[n:]
			return n, nil
		case p.end != nil:
			return 0, p.end
		case !p.until.IsZero() && !time.Now().Before(p.until):
			return 0, os.ErrDeadlineExceeded
		}
		p.wake.Wait()
	}
}

func (p *pipe) finish(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.end == nil {
		p.end = err
	}
	p.stopTimer()
	p.wake.Broadcast()
}

func (p *pipe) fail(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.broken == nil {
		p.broken = err
	}
	p.stopTimer()
	p.wake.Broadcast()
}

func (p *pipe) deadline(t time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stopTimer()
	p.until = t
	if !t.IsZero() && p.broken == nil {
		p.timer = time.AfterFunc(time.Until(t)+time.Millisecond, p.wake.Broadcast)
	}
	p.wake.Broadcast()
}

func (p *pipe) stopTimer() {
	if p.timer != nil {
		p.timer.Stop()
		p.timer = nil
	}
}
