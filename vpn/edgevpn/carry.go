package edgevpn

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/muster-edge/muster/internal/connlimit"
)

const (
	answerIn   = 15 * time.Second // a service that takes longer to answer is not there
	tryAgainIn = 5 * time.Second
	// maxCarried bounds the connections to one service: half of them from one machine, whose programs keep some open that
	// say nothing for hours.
	maxCarried = 1024
)

// stream is a TCP connection, the kernel's or this process's own.
type stream interface {
	net.Conn
	CloseWrite() error
}

// serveEdgeVPN connects machines of the EdgeVPN network to services of the mesh.
func (b *Bridge) serveEdgeVPN(ctx context.Context, d *device) {
	var carried sync.WaitGroup
	defer carried.Wait()
	for {
		select {
		case <-ctx.Done():
			return
		case c := <-d.callers:
			carried.Go(func() { b.fromEdgeVPN(ctx, c) })
		}
	}
}

// fromEdgeVPN asks the service before it answers: what refuses here is refused there, too, as probes expect it.
func (b *Bridge) fromEdgeVPN(ctx context.Context, c caller) {
	to, known := b.toMesh[c.port]
	if !known {
		c.refuse()
		return
	}
	about := netip.AddrPortFrom(b.address.Addr(), c.port).String()
	dialer := net.Dialer{Timeout: answerIn}
	here, err := dialer.DialContext(ctx, "tcp", to)
	if err != nil {
		c.refuse()
		b.notes.say(about, "%v", err)
		return
	}
	b.notes.say(about, "reaches %s", to)
	there, err := c.answer()
	if err != nil { // who called is gone again
		here.Close()
		return
	}
	carry(ctx, here.(*net.TCPConn), there)
}

// serveMesh connects whoever comes to an address of this machine to a service of the EdgeVPN network. The address may
// come later than this process: the mesh's is there when the machine is in its site.
func (b *Bridge) serveMesh(ctx context.Context, d *device, s service) {
	var carried sync.WaitGroup
	defer carried.Wait()
	for {
		err := b.listen(ctx, s, func(here *connlimit.Conn) {
			carried.Go(func() { b.fromMesh(ctx, d, s, here) })
		})
		if ctx.Err() != nil {
			return
		}
		b.notes.say(s.from.String(), "waits for this address: %v", err)
		select {
		case <-ctx.Done():
			return
		case <-time.After(tryAgainIn):
		}
	}
}

// listen calls accepted with each connection, and returns why there will be no more.
func (b *Bridge) listen(ctx context.Context, s service, accepted func(*connlimit.Conn)) error {
	listener, err := connlimit.New(maxCarried, nil).Listen(ctx, "tcp", s.from.String())
	if err != nil {
		return err
	}
	defer listener.Close()
	stop := context.AfterFunc(ctx, func() { listener.Close() })
	defer stop()
	b.notes.say(s.from.String(), "is for %s in the EdgeVPN network", s.to)
	for {
		here, err := listener.Accept()
		if err != nil {
			return err
		}
		accepted(here.(*connlimit.Conn))
	}
}

func (b *Bridge) fromMesh(ctx context.Context, d *device, s service, here *connlimit.Conn) {
	about := s.from.String()
	dialling, cancel := context.WithTimeout(ctx, answerIn)
	defer cancel()
	there, err := d.dial(dialling, s.to)
	if err != nil {
		if errors.Is(err, context.DeadlineExceeded) {
			err = fmt.Errorf("%s has not answered within %s", s.to, answerIn)
		}
		b.notes.say(about, "%v", err)
		here.Conn.(*net.TCPConn).SetLinger(0) // a reset says more than an empty answer
		here.Close()
		return
	}
	b.notes.say(about, "reaches %s in the EdgeVPN network", s.to)
	carry(ctx, here, there)
}

// carry passes on what each side says until both have said all, one of them breaks, or ctx ends.
func carry(ctx context.Context, a, b stream) {
	end := func() { a.Close(); b.Close() } // closing twice is no harm, and nobody is left to hear of an error
	stop := context.AfterFunc(ctx, end)
	defer stop()
	defer end()
	pass := func(to, from stream) {
		if _, err := io.Copy(to, from); err != nil {
			end()
			return
		}
		to.CloseWrite() // the other direction goes on; if it cannot, it notices
	}
	var both sync.WaitGroup
	both.Go(func() { pass(a, b) })
	both.Go(func() { pass(b, a) })
	both.Wait()
}
