package relay

import (
	"cmp"
	"context"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/multiformats/go-multiaddr"

	"github.com/muster-edge/muster/p2p/address"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/witness"
)

// Client sends requests to relays, each on its own connection. It is safe for concurrent use. Its errors do not name
// the relay, and wrap an [Error] if the relay rejected the request.
type Client struct {
	// Key identifies the user or the machine. It is required.
	Key *identity.Identity
	// Proxy selects an HTTP proxy. Nil means [http.ProxyFromEnvironment].
	Proxy func(*http.Request) (*url.URL, error)
	// RootCAs verifies a server that lacks the relay's key, such as a reverse proxy. Nil means the system's CAs.
	RootCAs *x509.CertPool
	// IsUser is set on a user's machine. Errors then give no advice that only a node can follow.
	IsUser bool
}

// Addrs returns the addresses at which a host with a RelayDialer can call any machine, one for each valid spec.
// The host dials them concurrently.
func Addrs(relaySpecs []string) (all []multiaddr.Multiaddr) {
	for _, text := range relaySpecs {
		if relay, err := witness.ParseRelaySpec(text); err == nil {
			all = append(all, address.CallVia(relay.String()))
		}
	}
	return all
}

// List returns the machines at a relay that name c.Key as a caller, in no particular order. Those with a
// [Machine.Error] are not connected.
func (c Client) List(ctx context.Context, relaySpec string) ([]Machine, error) {
	return c.ListMatching(ctx, relaySpec, Filter{})
}

// Filter selects the machines that have one of the tags or IDs. The zero Filter selects all.
type Filter struct {
	Tags []string
	IDs  []peer.ID
}

func (f Filter) omits(m Machine) bool {
	return len(f.Tags)+len(f.IDs) > 0 && !slices.Contains(f.Tags, m.Tag) && !slices.Contains(f.IDs, m.ID)
}

// ListMatching is [Client.List] with a filter.
func (c Client) ListMatching(ctx context.Context, relaySpec string, filter Filter) ([]Machine, error) {
	r, err := c.query(ctx, relaySpec, hello{Op: opList, Tags: filter.Tags, Keys: filter.IDs})
	return r.Machines, err
}

// Find returns the machines at a relay that have one of the tags and do not name c.Key, and how long the relay has been
// running. Together with [Client.List], it explains why a machine is missing.
func (c Client) Find(
	ctx context.Context, relaySpec string, tags []string,
) (all []Machine, uptime time.Duration, _ error) {
	for batch := range slices.Chunk(tags, maxMessageSize/(2*MaxTagLen)) {
		r, err := c.query(ctx, relaySpec, hello{Op: opFind, Tags: batch})
		if err != nil {
			return nil, 0, err
		}
		all = append(all, r.Machines...)
		uptime = time.Duration(r.Uptime) * time.Second
	}
	return all, uptime, nil
}

// Denied returns those of keys that a relay denies.
func (c Client) Denied(ctx context.Context, relaySpec string, keys []peer.ID) (denied []peer.ID, _ error) {
	for batch := range slices.Chunk(keys, MaxCallers) {
		r, err := c.query(ctx, relaySpec, hello{Op: opDenied, Keys: batch})
		if err != nil {
			return nil, err
		}
		denied = append(denied, r.Denied...)
	}
	return denied, nil
}

// query sends a request that ends with the reply.
func (c Client) query(ctx context.Context, relaySpec string, h hello) (reply, error) {
	relay, err := witness.ParseRelaySpec(relaySpec)
	if err != nil {
		return reply{}, err
	}
	conn, r, err := c.request(ctx, relay, h)
	if err != nil {
		return reply{}, err
	}
	_ = conn.Close() // the reply is complete
	return r, nil
}

// Call returns an unauthenticated byte stream to a machine. ctx bounds only the connection attempt. Call implements
// [p2p.RelayDialer], which secures the stream.
func (c Client) Call(ctx context.Context, relaySpec string, machine peer.ID) (net.Conn, error) {
	relay, err := witness.ParseRelaySpec(relaySpec)
	if err != nil {
		return nil, err
	}
	conn, _, err := c.request(ctx, relay, hello{Op: opCall, Machine: machine})
	if err != nil {
		return nil, err
	}
	return conn, nil
}

// request connects to a relay, sends h and reads the reply.
func (c Client) request(ctx context.Context, relay witness.Spec, h hello) (*conn, reply, error) {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel() // closes the connection, unless keep was called
	proxy, err := c.proxyFor(relay.Address)
	if err != nil {
		return nil, reply{}, shortError{err}
	}
	var keep func() bool
	conn, pinned, err := c.dial(ctx, relay, proxy, func(tcp net.Conn) {
		keep = context.AfterFunc(ctx, func() { _ = tcp.Close() })
	})
	if err != nil {
		if err = cmp.Or(interruption(ctx), err); proxy != nil {
			err = fmt.Errorf("connect through the HTTP proxy %s: %w", proxy.Host, err)
		}
		return nil, reply{}, shortError{err}
	}
	if !pinned {
		h.Address = relay.Address
	}
	r, err := c.exchange(conn, relay, h)
	if err != nil || !keep() {
		return nil, reply{}, shortError{cmp.Or(interruption(ctx), err)}
	}
	_ = conn.SetDeadline(time.Time{}) // if it fails, so does the next read
	return conn, r, nil
}

// interruption returns the error of a request that ctx has ended, or nil if ctx is not done.
func interruption(ctx context.Context) error {
	if ctx.Err() == nil {
		return nil
	}
	return noResponseError{ctx.Err()}
}

// exchange answers the relay's challenge with h.
func (c Client) exchange(conn *conn, relay witness.Spec, h hello) (r reply, err error) {
	var ch challenge
	if err := conn.receive(&ch, maxMessageSize); err != nil {
		return r, err
	}
	h.ID = c.Key.ID()
	transcript := h.transcript(relay.Key(), ch.Nonce)
	if h.Signature, err = c.Key.Sign(helloContext, transcript); err != nil {
		return r, err
	}
	if err := conn.send(h); err != nil {
		return r, err
	}
	limit := maxMessageSize
	if h.Op == opList || h.Op == opFind {
		limit = maxListSize
	}
	if err = conn.receive(&r, limit); err == nil && r.Error != "" {
		err = r.Error
	}
	return r, err
}
