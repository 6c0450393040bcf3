package remote

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/p2p/relay"
)

// maxSiteRelays limits the relays that are used from one site file.
const maxSiteRelays = 8

// relayDialer calls nodes through relays, and remembers the results. The host's dial error cannot be used instead: it
// has no details if another address times out, as LAN addresses do from outside the LAN.
type relayDialer struct {
	client relay.Client

	mu      sync.Mutex
	results map[string]error // by the relay's HOST:PORT
}

// errCallUnanswered is the result of a successful call. It is reported only if no connection resulted.
var errCallUnanswered = errors.New("the relay accepted the call, but no connection was established")

// Call implements [p2p.RelayDialer].
func (d *relayDialer) Call(ctx context.Context, publicSpec string, machine peer.ID) (net.Conn, error) {
	conn, err := d.client.Call(ctx, publicSpec, machine)
	result := err
	switch {
	case err == nil:
		result = errCallUnanswered
	case ctx.Err() != nil:
		result = errors.New("no response")
	}
	_, hostPort, _ := strings.Cut(publicSpec, "@")
	d.mu.Lock()
	defer d.mu.Unlock()
	// Most nodes of a site are absent, so any other result says more.
	if previous := d.results[hostPort]; previous == nil || errors.Is(previous, relay.ErrAbsent) {
		d.results[hostPort] = result
	}
	return conn, err
}

func (d *relayDialer) reset() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.results = map[string]error{}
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
