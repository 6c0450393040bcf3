package p2p

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	libp2phost "github.com/libp2p/go-libp2p/core/host"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"
	"github.com/libp2p/go-libp2p/core/transport"
	"github.com/libp2p/go-libp2p/p2p/protocol/circuitv2/client"
	"github.com/libp2p/go-libp2p/p2p/protocol/circuitv2/relay"
	"github.com/multiformats/go-multiaddr"

	"github.com/muster-edge/muster/p2p/identity"
)

// Nodes that cannot reach each other meet through one that both reach: circuit
// relay v2, which every node offers to its own site. Libp2p's limits are for
// strangers on a public network (128 KiB and two minutes for each connection);
// among members a connection that ends every two minutes is worth nothing.
const (
	// reservationTTL outlasts every connection, with which a reservation ends, and
	// the difference between any two clocks.
	reservationTTL = 100 * 365 * 24 * time.Hour
	// relayBufferSize is twice allocated for each relayed connection.
	relayBufferSize = 16 << 10
)

func relayResources() relay.Resources {
	return relay.Resources{
		ReservationTTL:        reservationTTL,
		MaxReservations:       2 * MaxMembers,
		MaxCircuits:           2 * MaxMembers,
		BufferSize:            relayBufferSize,
		MaxReservationsPerIP:  connsPerIP,
		MaxReservationsPerASN: 2 * MaxMembers,
	}
}

// addCircuitTransport lets a host dial through others. The upgrader is the swarm's own, so a
// relayed connection is secured from end to end, and the gate stands before it as
// before any other.
func addCircuitTransport(inner libp2phost.Host, upgrader transport.Upgrader, g *gate) (*client.Client, error) {
	swarm, ok := inner.Network().(transport.TransportNetwork)
	if !ok {
		return nil, errors.New("relay: the network takes no transports")
	}
	circuits, err := client.New(inner, upgrader)
	if err != nil {
		return nil, fmt.Errorf("relay: %w", err)
	}
	if err := swarm.AddTransport(&admittingCircuit{
		admittingTransport{Transport: circuits, gate: g}, circuits,
	}); err != nil {
		return nil, fmt.Errorf("relay: %w", err)
	}
	return circuits, nil
}

// nodeOnlyHost is a host that takes no streams of operators. They relay for nobody: one could bring any number of
// strangers to a machine, and with them take the places of those who come through relays.
type nodeOnlyHost struct {
	libp2phost.Host
	host *Host
}

func (h nodeOnlyHost) SetStreamHandler(proto protocol.ID, fn network.StreamHandler) {
	h.host.Handle(proto, AccessBootstrap, fn)
}

// startRelay lets a host be dialled through others, and be a relay itself.
func startRelay(inner libp2phost.Host, circuits *client.Client, acl relay.ACLFilter) (*relay.Relay, error) {
	if err := inner.Network().Listen(multiaddr.StringCast("/p2p-circuit")); err != nil {
		return nil, fmt.Errorf("relay: %w", err)
	}
	circuits.Start()
	r, err := relay.New(inner, relay.WithResources(relayResources()), relay.WithACL(acl),
		relay.WithReservationAddressFilter(func(multiaddr.Multiaddr) bool { return true }))
	if err != nil {
		return nil, fmt.Errorf("relay: %w", err)
	}
	return r, nil
}

// admittingCircuit is the transport of relayed connections behind the gate.
type admittingCircuit struct {
	admittingTransport
	circuits *client.Client
}

var (
	_ transport.SkipResolver = (*admittingCircuit)(nil)
	_ io.Closer              = (*admittingCircuit)(nil)
)

func (t *admittingCircuit) SkipResolve(ctx context.Context, addr multiaddr.Multiaddr) bool {
	return t.circuits.SkipResolve(ctx, addr)
}

func (t *admittingCircuit) Close() error { return t.circuits.Close() }

// relayACL decides for whom this node relays. Whoever can ask has been admitted
// and knows the token. A member of a site relays for its members, and between
// them and newcomers, who have to reach somebody in order to enrol; nobody
// relays for the revoked. An operator reaches members, and nobody an operator.
type relayACL struct{ h *Host }

func (a relayACL) AllowReserve(p peer.ID, _ multiaddr.Multiaddr) bool {
	return authorize(a.h, p, AccessAdmitted) == nil
}

func (a relayACL) AllowConnect(src peer.ID, _ multiaddr.Multiaddr, dst peer.ID) bool {
	from, to := a.h.statusOf(src), a.h.statusOf(dst)
	if from == identity.StatusUser {
		return to == identity.StatusMember
	}
	if authorize(a.h, src, AccessAdmitted) != nil || authorize(a.h, dst, AccessAdmitted) != nil {
		return false
	}
	if from == identity.StatusMember || to == identity.StatusMember {
		return true
	}
	// Two that are nobody's members: founders, and all that a relay without a
	// site of its own sees.
	return a.h.peers.localInfo().Site == ""
}
