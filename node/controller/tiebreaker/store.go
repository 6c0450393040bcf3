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

	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/p2p/witness"
)

// VoteStore stores and serves the tiebreaker's vote state on a master of a site without a witness.
type VoteStore struct {
	Dir string
	// Allow reports whether a source address may connect; nil allows all. Binding to the mesh address is not enough,
	// because Linux accepts packets for it on every NIC.
	Allow   func(netip.Addr) bool
	Log     *slog.Logger
	Repairs repair.Journal

	addr   netip.AddrPort
	secret []byte
	stop   context.CancelFunc
	done   sync.WaitGroup
}

// Serve starts serving the masters at this node's mesh address, unless it already does.
func (s *VoteStore) Serve(ctx context.Context, secret []byte, at netip.AddrPort) error {
	if s.addr == at && bytes.Equal(s.secret, secret) {
		return nil
	}
	s.Close()
	fail := func(err error) error { return fmt.Errorf("start the tiebreaker's vote store: %w", err) }
	server, err := witness.OpenEmbedded(s.Dir, secret, s.Repairs, s.Log)
	if err != nil {
		return fail(err)
	}
	server.Allow = s.Allow
	listener, err := server.Listen(ctx, at.String())
	if err != nil {
		return fail(errors.Join(err, server.Close()))
	}
	ctx, s.stop = context.WithCancel(context.WithoutCancel(ctx))
	s.addr, s.secret = at, secret
	s.done.Go(func() {
		if err := errors.Join(server.Serve(ctx, listener), server.Close()); err != nil {
			s.Log.Error("tiebreaker vote store failed", "error", err)
		}
	})
	return nil
}

// Close stops the server.
func (s *VoteStore) Close() {
	if s.stop != nil {
		s.stop()
		s.done.Wait()
	}
	s.addr, s.stop = netip.AddrPort{}, nil
}

// Delete stops the server and deletes its state, which must no longer be in use. Otherwise a site that reboots every
// night would accumulate old votes.
func (s *VoteStore) Delete() error {
	s.Close()
	if err := os.RemoveAll(s.Dir); err != nil {
		return fmt.Errorf("delete the tiebreaker's obsolete vote state: %w", err)
	}
	return nil
}
