package relaytest

import (
	"bytes"
	"context"
	"net"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/connlimit"
)

// AddLatency restarts the relay behind a forwarder that adds a round-trip time to every client's connection. The
// relay's spec does not change. It needs the address 127.0.0.2, which Linux has.
func (r *Relay) AddLatency(roundTrip time.Duration) {
	r.Stop()
	_, port, _ := net.SplitHostPort(r.Listen)
	listener, err := connlimit.New(1<<16, nil).Listen(r.t.Context(), "tcp", r.Listen)
	require.NoError(r.t, err)
	backend := net.JoinHostPort("127.0.0.2", port)
	r.Listen = backend
	r.Start()

	var group sync.WaitGroup
	r.t.Cleanup(func() { _ = listener.Close(); group.Wait() })
	group.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			group.Go(func() { forward(r.t.Context(), client, backend, roundTrip) })
		}
	})
}

func forward(ctx context.Context, client net.Conn, backend string, roundTrip time.Duration) {
	defer client.Close()
	time.Sleep(roundTrip) // the TCP handshake
	server, err := (&net.Dialer{}).DialContext(ctx, "tcp", backend)
	if err != nil {
		return
	}
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	var group sync.WaitGroup
	group.Go(func() { copyDelayed(server, client, roundTrip/2) })
	copyDelayed(client, server, roundTrip/2)
	group.Wait()
}

// copyDelayed writes each chunk from src to dst after a delay, without limiting the throughput. It closes dst at the end.
func copyDelayed(dst, src net.Conn, delay time.Duration) {
	type chunk struct {
		data []byte
		due  time.Time
	}
	chunks := make(chan chunk, 64)
	go func() {
		defer close(chunks)
		buffer := make([]byte, 16<<10)
		for {
			n, err := src.Read(buffer)
			if err != nil {
				return
			}
			chunks <- chunk{bytes.Clone(buffer[:n]), time.Now().Add(delay)}
		}
	}()
	for c := range chunks {
		time.Sleep(time.Until(c.due))
		_, _ = dst.Write(c.data) // if dst has failed, the opposite direction closes src
	}
	_ = dst.Close()
}
