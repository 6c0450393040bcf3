// Package relaytest runs real relays on loopback, for tests.
package relaytest

import (
	"context"
	"log/slog"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/connlimit"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/witness"
)

// Relay is a relay and witness that stops when the test ends.
type Relay struct {
	// Spec and Witness are for p2p.relays and p2p.witness. Spec.Public() is what a site file holds.
	Spec, Witness witness.Spec
	// Server is replaced by each Start.
	Server *relay.Server
	// Deny, Passes and Address are the command's --deny-file, --passes and --address. They take effect at the next
	// Start.
	Passes  []int
	Deny    []peer.ID
	Address string
	// Listen is the HOST:PORT on which the relay listens. Start keeps it.
	Listen string

	t    testing.TB
	dir  string
	stop func()
}

// Start starts a relay on a free port.
func Start(t testing.TB) *Relay {
	r := &Relay{t: t, dir: t.TempDir(), Listen: "127.0.0.1:0"}
	r.Start()
	r.Listen = r.Spec.Address
	t.Cleanup(r.Stop)
	return r
}

// Start starts a stopped relay again, with the same key and port.
func (r *Relay) Start() {
	log := slog.New(slog.DiscardHandler)
	ctx, cancel := context.WithCancel(context.Background())
	ready, done := make(chan witness.Spec, 1), make(chan error, 1)
	r.Server = relay.NewServer(log)
	r.Server.Deny(r.Deny)
	opts := witness.Options{
		Dir: r.dir, Listen: r.Listen, Address: r.Address, Passes: r.Passes, Relay: r.Server, Log: log,
		Ready: func(specs []witness.Spec) error { ready <- specs[0]; return nil },
	}
	go func() { done <- witness.Run(ctx, opts) }()
	select {
	case r.Witness = <-ready:
		r.Spec = r.Witness.Relay()
	case err := <-done:
		require.NoError(r.t, err)
	}
	r.stop = func() {
		cancel()
		require.NoError(r.t, <-done)
		r.Server.Close()
	}
}

// SetPasses restarts the relay with --passes.
func (r *Relay) SetPasses(numbers ...int) {
	r.Stop()
	r.Passes = numbers
	r.Start()
}

// Stop stops the relay and drops its connections. It is idempotent.
func (r *Relay) Stop() {
	if stop := r.stop; stop != nil {
		r.stop = nil
		stop()
	}
}

// Hung returns the public spec of a relay that accepts connections and never responds.
func Hung(t testing.TB) string {
	listener, err := connlimit.New(1, nil).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	return witness.Spec{Address: listener.Addr().String()}.Relay().Public()
}
