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
	dialTimeout         = 15 * time.Second // a service that takes longer to answer is not there
	listenRetryInterval = 5 * time.Second
	// maxConnsPerService bounds the connections to one service: half of them from one machine, whose programs keep some open that
	// say nothing for hours.
	maxConnsPerService = 1024
)

// stream is a TCP connection, the kernel's or this process's own.
type stream interface {
	net.Conn
	CloseWrite() error
}

// serveEdgeVPN connects machines of the EdgeVPN network to services of the mesh.
func (b *Bridge) serveEdgeVPN(ctx context.Context, d *device) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for {
		select {
		case <-ctx.Done():
			return
		case c := <-d.inbound:
			wg.Go(func() { b.fromEdgeVPN(ctx, c) })
		}
	}
}

// fromEdgeVPN asks the service before it answers: what refuses here is refused there, too, as probes expect it.
func (b *Bridge) fromEdgeVPN(ctx context.Context, c connRequest) {
	to, known := b.toMesh[c.port]
	if !known {
		c.refuse()
		return
	}
	subject := netip.AddrPortFrom(b.address.Addr(), c.port).String()
	dialer := net.Dialer{Timeout: dialTimeout}
	local, err := dialer.DialContext(ctx, "tcp", to)
	if err != nil {
		c.refuse()
		b.statusLog.report(subject, "%v", err)
		return
	}
	b.statusLog.report(subject, "reaches %s", to)
	remote, err := c.accept()
	if err != nil { // who called is gone again
		local.Close()
		return
	}
	splice(ctx, local.(*net.TCPConn), remote)
}

// serveMesh connects whoever comes to an address of this machine to a service of the EdgeVPN network. The address may
// come later than this process: the mesh's is there when the machine is in its site.
func (b *Bridge) serveMesh(ctx context.Context, d *device, s service) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for {
		err := b.listen(ctx, s, func(local *connlimit.Conn) {
			wg.Go(func() { b.fromMesh(ctx, d, s, local) })
		})
		if ctx.Err() != nil {
			return
		}
		b.statusLog.report(s.from.String(), "waits for this address: %v", err)
		select {
		case <-ctx.Done():
			return
		case <-time.After(listenRetryInterval):
		}
	}
}

// listen calls accepted with each connection, and returns why there will be no more.
func (b *Bridge) listen(ctx context.Context, s service, accepted func(*connlimit.Conn)) error {
	listener, err := connlimit.New(maxConnsPerService, nil).Listen(ctx, "tcp", s.from.String())
	if err != nil {
		return err
	}
	defer listener.Close()
	stop := context.AfterFunc(ctx, func() { listener.Close() })
	defer stop()
	b.statusLog.report(s.from.String(), "is for %s in the EdgeVPN network", s.to)
	for {
		local, err := listener.Accept()
		if err != nil {
			return err
		}
		accepted(local.(*connlimit.Conn))
	}
}

func (b *Bridge) fromMesh(ctx context.Context, d *device, s service, local *connlimit.Conn) {
	subject := s.from.String()
	dialCtx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	remote, err := d.dial(dialCtx, s.to)
	if err != nil {
		if errors.Is(err, context.DeadlineExceeded) {
			err = fmt.Errorf("%s has not answered within %s", s.to, dialTimeout)
		}
		b.statusLog.report(subject, "%v", err)
		local.Conn.(*net.TCPConn).SetLinger(0) // a reset says more than an empty answer
		local.Close()
		return
	}
	b.statusLog.report(subject, "reaches %s in the EdgeVPN network", s.to)
	splice(ctx, local, remote)
}

// splice passes on what each side says until both have said all, one of them breaks, or ctx ends.
func splice(ctx context.Context, a, b stream) {
	closeBoth := func() { a.Close(); b.Close() } // closing twice is no harm, and nobody is left to hear of an error
	stop := context.AfterFunc(ctx, closeBoth)
	defer stop()
	defer closeBoth()
	pipe := func(to, from stream) {
		if _, err := io.Copy(to, from); err != nil {
			closeBoth()
			return
		}
		to.CloseWrite() // the other direction goes on; if it cannot, it notices
	}
	var wg sync.WaitGroup
	wg.Go(func() { pipe(a, b) })
	wg.Go(func() { pipe(b, a) })
	wg.Wait()
}
