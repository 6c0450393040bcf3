package p2p

import (
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/libp2p/go-libp2p/core/event"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/p2p/host/eventbus"
	"github.com/multiformats/go-multiaddr"
	manet "github.com/multiformats/go-multiaddr/net"

	"github.com/muster-edge/muster/p2p/address"
)

// Paths exposes peer addresses, probes and relays. It is meant for package discovery; all other code talks only to
// connected peers.
type Paths struct {
	host      *Host
	hidden    func(a netip.Addr, named bool) bool
	bootstrap bootstrapAddrs

	reserving sync.Map // the IDs of the open connections that ReserveRelay was called for

	mu          sync.Mutex
	probeKeys   map[peer.ID]bool               // pending probes; true once a probe has reached this node
	allowlisted map[string]multiaddr.Multiaddr // see ReserveSlots
}

func newPaths(h *Host, hidden func(a netip.Addr, named bool) bool) *Paths {
	return &Paths{host: h, hidden: hidden, probeKeys: map[peer.ID]bool{}, allowlisted: map[string]multiaddr.Multiaddr{}}
}

// Paths returns the host's [Paths].
func (h *Host) Paths() *Paths { return h.paths }

// SubscribeIdentified subscribes to [event.EvtPeerIdentificationCompleted], which is emitted whenever a connected peer
// reports its addresses.
func (ps *Paths) SubscribeIdentified() (event.Subscription, error) {
	return ps.host.inner.EventBus().Subscribe(new(event.EvtPeerIdentificationCompleted),
		eventbus.BufSize(MaxMembers), eventbus.Name("muster discovery"))
}

// AddrsOf returns a connected peer's advertised addresses. It omits loopback addresses unless there are no others.
func (ps *Paths) AddrsOf(p peer.ID) []multiaddr.Multiaddr {
	return ps.filterAdvertised(ps.host.inner.Peerstore().Addrs(p))
}

// ClearAddrs forgets a peer's addresses, unless the peer is connected.
func (ps *Paths) ClearAddrs(p peer.ID) {
	if !ps.host.IsConnected(p) {
		ps.host.inner.Peerstore().ClearAddrs(p)
	}
}

// LocalAddrs is like [Host.Addrs], but reads the machine's current interface addresses. libp2p refreshes its own only
// once a minute, and DHCP may respond after the agent has started.
func (ps *Paths) LocalAddrs() []multiaddr.Multiaddr {
	links, err := manet.InterfaceMultiaddrs()
	if err != nil {
		return ps.host.Addrs()
	}
	addrs, err := manet.ResolveUnspecifiedAddresses(ps.host.inner.Network().ListenAddresses(), links)
	if err != nil {
		return ps.host.Addrs()
	}
	return ps.filterAdvertised(slices.DeleteFunc(addrs, address.IsCircuit))
}

// filterAdvertised filters the addresses that identify and discovery publish.
func (ps *Paths) filterAdvertised(addrs []multiaddr.Multiaddr) []multiaddr.Multiaddr {
	var loopback, rest []multiaddr.Multiaddr
	for _, addr := range addrs {
		switch {
		case ps.isHidden(addr, false), address.IsCall(addr):
		case manet.IsIPLoopback(addr):
			loopback = append(loopback, addr)
		default:
			rest = append(rest, addr)
		}
	}
	if len(rest) == 0 {
		return loopback
	}
	return rest
}

// isHidden reports whether an address must not be announced or, if dialled is set, dialled. A DNS name is checked after
// resolution, when it is dialled.
func (ps *Paths) isHidden(addr multiaddr.Multiaddr, dialled bool) bool {
	ip := address.IP(addr)
	if !ip.IsValid() {
		return false
	}
	return ps.hidden(ip, dialled && ps.bootstrap.has(ip))
}

// AddBootstrapPeer records a peer found at a configured bootstrap address. A relay there keeps its original token
// across rotations, so it is also dialled with previous tokens. Otherwise a rotation would partition a site that
// depends on the relay. A peer with a previous token gets only [AccessBootstrap].
func (ps *Paths) AddBootstrapPeer(p peer.ID) { ps.host.credentials.addBootstrapPeer(p) }

// IsRelayed reports whether a peer is connected only through relays.
func (ps *Paths) IsRelayed(p peer.ID) bool {
	conns := ps.host.inner.Network().ConnsToPeer(p)
	for _, c := range conns {
		if !address.IsCircuit(c.RemoteMultiaddr()) {
			return false
		}
	}
	return len(conns) > 0
}

// RelaysFor returns up to limit circuit addresses for p through directly connected nodes. Each round returns the next
// batch. Bootstrap peers and the given hubs come first, because they are likely to be connected to p.
func (ps *Paths) RelaysFor(p peer.ID, hubs []peer.ID, round, limit int) []multiaddr.Multiaddr {
	var out, others []multiaddr.Multiaddr
	for _, r := range ps.host.Peers() { // sorted by ID
		switch {
		case r.ID == p || ps.IsRelayed(r.ID):
		case r.IsBootstrap || slices.Contains(hubs, r.ID):
			out = append(out, address.CircuitVia(r.ID))
		default:
			others = append(others, address.CircuitVia(r.ID))
		}
	}
	out = append(out, others...)
	if len(out) <= limit {
		return out
	}
	first := round * limit % len(out)
	return slices.Concat(out[first:], out[:first])[:limit]
}

// GossipProtocolPrefix is the prefix of the protocols that carry gossip packets. Gossip uses any existing connection,
// so a connection with no other streams is idle.
const GossipProtocolPrefix = "/muster/gossip/1/"

// IsSameSite reports whether a peer is connected and has this node's site and generation.
func (ps *Paths) IsSameSite(p peer.ID) bool { return ps.host.peers.isSameSite(p) }

// IsInUse reports whether a peer has an open stream other than for gossip, which uses any existing connection.
func (ps *Paths) IsInUse(p peer.ID) bool {
	for _, c := range ps.host.inner.Network().ConnsToPeer(p) {
		for _, s := range c.GetStreams() {
			if !strings.HasPrefix(string(s.Protocol()), GossipProtocolPrefix) {
				return true
			}
		}
	}
	return false
}
