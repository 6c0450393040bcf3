package client

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/sync/semaphore"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/relay"
)

// maxSiteRelays limits the relays that are used from one site file.
const maxSiteRelays = 8

// usedRelays returns the first maxSiteRelays relays of a site.
func usedRelays(site api.Site) []string { return site.Relays[:min(len(site.Relays), maxSiteRelays)] }

// RelayClient returns a client with the user's key.
func (cfg Config) RelayClient() (relay.Client, error) {
	key, err := cfg.Key()
	return newRelayClient(key), err
}

func newRelayClient(key *identity.Identity) relay.Client { return relay.Client{Key: key, IsUser: true} }

// relayAddress returns the HOST:PORT of a relay's spec.
func relayAddress(spec string) string {
	_, hostPort, _ := strings.Cut(spec, "@")
	return hostPort
}

// refusalGrace is how long a node may take to respond directly once the relays have refused the key. They may lie, or
// not know a new user yet.
const refusalGrace = 3 * time.Second

// relayDialer calls nodes through relays, and remembers the results. The host's dial error cannot be used instead: it
// has no details if another address times out, as LAN addresses do from outside the LAN.
type relayDialer struct {
	client relay.Client

	mu       sync.Mutex
	results  map[string]error // by the relay's HOST:PORT
	pending  int              // calls in progress
	accepted bool             // a relay has accepted a call
}

// errCallUnanswered is the result of a successful call. It is reported only if no connection resulted.
var errCallUnanswered = errors.New("the relay accepted the call, but no connection was established")

// Call implements [p2p.RelayDialer].
func (d *relayDialer) Call(ctx context.Context, relaySpec string, machine peer.ID) (net.Conn, error) {
	d.mu.Lock()
	d.pending++
	d.mu.Unlock()
	conn, err := d.call(ctx, relaySpec, machine)
	result := err
	if err == nil {
		result = errCallUnanswered
	}
	hostPort := relayAddress(relaySpec)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.pending--
	d.accepted = d.accepted || err == nil
	// Most nodes of a site are absent, so any other result says more.
	if previous := d.results[hostPort]; previous == nil || errors.Is(previous, relay.ErrAbsent) {
		d.results[hostPort] = result
	}
	return conn, err
}

// maxHandshakes limits this process's unanswered calls at one relay. A relay evicts the unauthenticated connections of
// an address that has more than 256, or fewer if it is also a busy witness.
const maxHandshakes = 160

// handshakes holds a semaphore for each relay, by its spec.
var handshakes sync.Map

func (d *relayDialer) call(ctx context.Context, relaySpec string, machine peer.ID) (net.Conn, error) {
	stored, _ := handshakes.LoadOrStore(relaySpec, semaphore.NewWeighted(maxHandshakes))
	slots := stored.(*semaphore.Weighted)
	if err := slots.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer slots.Release(1)
	return d.client.Call(ctx, relaySpec, machine)
}

// hasAccepted reports whether a relay has accepted a call in this attempt.
func (d *relayDialer) hasAccepted() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.accepted
}

// begin starts an attempt to connect. The attempt is cancelled after refusalGrace if by then a relay has refused the
// key and every call has failed. LAN addresses would otherwise keep a removed user waiting until they time out.
func (d *relayDialer) begin(ctx context.Context) (_ context.Context, end func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.results = map[string]error{}
	d.accepted = false
	ctx, cancel := context.WithCancel(ctx)
	timer := time.AfterFunc(refusalGrace, func() {
		_, refused := d.describe()
		d.mu.Lock()
		defer d.mu.Unlock()
		if refused && d.pending == 0 && !d.accepted {
			cancel()
		}
	})
	return ctx, func() { timer.Stop(); cancel() }
}

// reportsAbsence reports whether every relay that was tried has said that the nodes are not connected.
func (d *relayDialer) reportsAbsence() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, err := range d.results {
		if !errors.Is(err, relay.ErrAbsent) {
			return false
		}
	}
	return len(d.results) > 0
}

// describe returns a sentence without a full stop for each relay that was tried, and whether one refused the key.
func (d *relayDialer) describe() (sentences []string, refused bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, hostPort := range slices.Sorted(maps.Keys(d.results)) {
		err := d.results[hostPort]
		refused = refused || errors.Is(err, relay.ErrRefused) || errors.Is(err, relay.ErrDenied)
		sentences = append(sentences, sanitize.Line(fmt.Sprintf("Relay %s: %v", hostPort, err)))
	}
	return sentences, refused
}
