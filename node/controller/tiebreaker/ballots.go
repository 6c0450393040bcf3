package tiebreaker

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"sync"

	"github.com/muster-edge/muster/p2p/witness"
)

// Ballots are those of the third vote, on a master of a site without a witness.
type Ballots struct {
	Dir string
	// Allow reports whether a source address may connect; nil allows all. Binding to the mesh address is not enough,
	// because Linux accepts packets for it on every NIC.
	Allow func(netip.Addr) bool
	Log   *slog.Logger

	at     netip.AddrPort
	secret []byte
	stop   context.CancelFunc
	done   sync.WaitGroup
}

// Keep answers the masters at this node's address in the mesh.
func (b *Ballots) Keep(ctx context.Context, secret []byte, at netip.AddrPort) error {
	if b.at == at && bytes.Equal(b.secret, secret) {
		return nil
	}
	b.Close()
	fail := func(err error) error { return fmt.Errorf("keep the third vote: %w", err) }
	server, err := witness.OpenEmbedded(b.Dir, secret, b.Log)
	if err != nil {
		return fail(err)
	}
	server.Allow = b.Allow
	listener, err := server.Listen(ctx, at.String())
	if err != nil {
		return fail(errors.Join(err, server.Close()))
	}
	ctx, b.stop = context.WithCancel(context.WithoutCancel(ctx))
	b.at, b.secret = at, secret
	b.done.Go(func() {
		if err := errors.Join(server.Serve(ctx, listener), server.Close()); err != nil {
			b.Log.Error("nobody keeps the third vote", "error", err)
		}
	})
	return nil
}

// Close has nobody answer any more.
func (b *Ballots) Close() {
	if b.stop != nil {
		b.stop()
		b.done.Wait()
	}
	b.at, b.stop = netip.AddrPort{}, nil
}

// Forget is Close, once nobody counts with what is kept here. A site whose machines restart each night would else leave
// some ballots with each restart.
func (b *Ballots) Forget() error {
	b.Close()
	if err := os.RemoveAll(b.Dir); err != nil {
		return fmt.Errorf("forget the votes that nobody counts with: %w", err)
	}
	return nil
}
