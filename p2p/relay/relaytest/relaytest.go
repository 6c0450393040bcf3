// Package relaytest runs real relays on loopback, for tests.
package relaytest

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"runtime"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/connlimit"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/roster"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/p2p/witness"
)

// adminSeed is that of a key which is an admin of every test relay.
const adminSeed = 251

// Installation returns an installation that serves the sites of the tokens. Its key and its ID depend only on address.
func Installation(t testing.TB, address string, tokens ...string) relay.Installation {
	seed := sha256.Sum256([]byte(address))
	in := relay.Installation{ID: "TEST", Seed: seed[:], Address: address}
	in.Roster.Admins.Keys = []peer.ID{identitytest.FromSeed(t, adminSeed).ID()}
	for _, line := range tokens {
		own, err := token.Parse(line)
		require.NoError(t, err)
		in.Roster.Sites = append(in.Roster.Sites, roster.Site{Keys: []token.SiteKey{own.SiteKey()}})
	}
	return in
}

// Export returns an installation as `muster relay export` prints it.
func Export(t testing.TB, in relay.Installation) string {
	text, err := json.Marshal(in)
	require.NoError(t, err)
	return string(text)
}

// Relay is a relay and witness that stops when the test ends.
type Relay struct {
	// Options take effect at the next Start.
	relay.Options
	// Spec and Witness are for p2p.relays and p2p.witness.
	Spec, Witness witness.Spec
	// Server is replaced by each Start.
	Server *relay.Server
	// Listen is the HOST:PORT on which the relay listens. Start keeps it.
	Listen string
	// Admin is the key with which Send changes the roster.
	Admin *identity.Identity

	t    testing.TB
	stop func()
}

// Start starts a relay for the sites of the tokens, on a free port.
func Start(t testing.TB, tokens ...string) *Relay {
	// The address is part of the installation, and tests stop the relay, so no other test must be given its port.
	host := netip.AddrFrom4([4]byte{127, 128 + rand.N[byte](127), rand.N[byte](255), 1 + rand.N[byte](254)})
	if runtime.GOOS != "linux" {
		host = netip.MustParseAddr("127.0.0.1")
	}
	probe, err := connlimit.New(1, nil).Listen(t.Context(), "tcp", host.String()+":0")
	require.NoError(t, err)
	require.NoError(t, probe.Close())
	r := &Relay{t: t, Listen: probe.Addr().String(), Admin: identitytest.FromSeed(t, adminSeed)}
	r.Options = relay.Options{
		Installation: Installation(t, r.Listen, tokens...), Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler),
	}
	r.Start()
	t.Cleanup(r.Stop)
	return r
}

// Start starts a stopped relay again.
func (r *Relay) Start() {
	server, err := relay.Open(r.Options)
	require.NoError(r.t, err)
	r.Witness, err = r.Installation.Spec()
	require.NoError(r.t, err)
	r.Server, r.Spec = server, r.Witness.Relay()
	listener, err := server.Listen(r.t.Context(), r.Listen)
	require.NoError(r.t, err)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- server.Serve(ctx, listener) }()
	r.stop = func() {
		cancel()
		require.NoError(r.t, <-done)
		require.NoError(r.t, server.Close())
	}
}

// Install restarts the relay with an installation, as on a new server.
func (r *Relay) Install(in relay.Installation) {
	r.Stop()
	r.Installation, r.Dir = in, r.t.TempDir()
	r.Start()
}

// Send merges an update into the roster.
func (r *Relay) Send(update roster.Roster) roster.Outcome {
	spec := r.Spec
	spec.Address = r.Listen
	outcome, err := relay.Client{Key: r.Admin}.SendRoster(r.t.Context(), spec.String(), update)
	require.NoError(r.t, err)
	return outcome
}

// Allow adds the site of each token.
func (r *Relay) Allow(tokens ...token.Token) {
	for _, own := range tokens {
		r.Send(roster.Roster{Sites: []roster.Site{{Keys: []token.SiteKey{own.SiteKey()}}}})
	}
}

// Pin adds a site with these nodes.
func (r *Relay) Pin(nodes ...peer.ID) {
	own, err := token.Generate(token.Options{})
	require.NoError(r.t, err)
	r.Send(roster.Roster{Sites: []roster.Site{{Keys: []token.SiteKey{own.SiteKey()}, Nodes: nodes}}})
}

// Deny denies the keys of users or nodes.
func (r *Relay) Deny(keys ...peer.ID) {
	var denials []string
	for _, key := range keys {
		denials = append(denials, key.String())
	}
	r.Send(roster.Roster{Denials: denials})
}

// Stop stops the relay and drops its connections. It is idempotent.
func (r *Relay) Stop() {
	if stop := r.stop; stop != nil {
		r.stop = nil
		stop()
	}
}

// Hung returns the spec of a relay that accepts connections and never responds.
func Hung(t testing.TB) string {
	listener, err := connlimit.New(1, nil).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	return witness.Spec{Address: listener.Addr().String()}.Relay().String()
}
