package unlock

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"syscall"

	"golang.org/x/sync/errgroup"
)

// Serve answers other machines until ctx ends. A machine does so whether its own disk is open or not: else a site that is
// switched on at once would wait for itself.
//
// Several processes may serve at a time, and another one may change the file: what it says about whom to answer counts from
// the next packet on. The chip is not needed for this.
func (l *Lock) Serve(ctx context.Context, log *slog.Logger) error {
	return serve(ctx, log, func(packet []byte) (reply []byte, servedID string, err error) {
		// While the file cannot be read, others are answered as before: their disks must not wait for this one.
		if err := l.Reload(); errors.Is(err, ErrReplaced) {
			return nil, "", err
		}
		reply, servedID = l.respondUnlessRevoked(ctx, packet)
		return reply, servedID, nil
	})
}

func (l *Lock) respond(packet []byte) (reply []byte, servedID string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.responder.respond(packet)
}

// serve passes each packet to respond, until ctx ends or respond fails.
func serve(ctx context.Context, log *slog.Logger, respond func([]byte) (reply []byte, servedID string, err error)) error {
	hellos, err := (&net.ListenConfig{Control: reuseAddr}).ListenPacket(ctx, "udp6", fmt.Sprintf("[::]:%d", Port))
	if err != nil {
		return fmt.Errorf("answer neighbours: %w", err)
	}
	// Answers leave from a port of this process alone, so that the asks which follow reach it.
	own, err := net.ListenUDP("udp6", nil)
	if err != nil {
		return errors.Join(fmt.Errorf("answer neighbours: %w", err), hellos.Close())
	}
	group, ctx := errgroup.WithContext(ctx)
	for _, conn := range []*net.UDPConn{hellos.(*net.UDPConn), own} {
		group.Go(func() error { return serveConn(conn, own, log, respond) })
	}
	group.Go(func() error {
		<-ctx.Done()
		return errors.Join(hellos.Close(), own.Close())
	})
	return group.Wait()
}

// reuseAddr lets several processes have the port. What is sent to everybody reaches all of them.
func reuseAddr(_, _ string, conn syscall.RawConn) error {
	var refused error
	err := conn.Control(func(fd uintptr) {
		refused = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1)
	})
	return errors.Join(err, refused)
}

// serveConn reads one packet at a time. A flood costs one processor at most, and little of it (see [responder]).
func serveConn(conn, own *net.UDPConn, log *slog.Logger, respond func([]byte) ([]byte, string, error)) error {
	buffer := make([]byte, maxMessageSize+1)
	for {
		n, from, err := conn.ReadFromUDPAddrPort(buffer)
		if errors.Is(err, net.ErrClosed) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("answer neighbours: %w", err)
		}
		// No router passes a packet on that comes from such an address. So whoever has it is on the same link.
		if !from.Addr().IsLinkLocalUnicast() {
			continue
		}
		reply, servedID, err := respond(buffer[:n])
		if err != nil {
			return fmt.Errorf("answer neighbours: %w", err)
		}
		if reply == nil {
			continue
		}
		if _, err := own.WriteToUDPAddrPort(reply, from); err == nil && servedID != "" {
			log.Info("helped a neighbour to open its disk", "neighbour", servedID, "interface", from.Addr().Zone())
		}
	}
}
