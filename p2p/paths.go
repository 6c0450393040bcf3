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

// Paths are the ways between this node and others: where somebody is, who answers there, and who relays. They are for
// whoever looks for peers (package discovery); everybody else speaks to those that are connected.
type Paths struct {
	host      *Host
	hidden    func(a netip.Addr, named bool) bool
	bootstrap bootstrapAddrs

	reserving sync.Map // by connection, see ReserveRelay

	mu          sync.Mutex
	probeKeys   map[peer.ID]bool               // of probes under way; true: it came here
	allowlisted map[string]multiaddr.Multiaddr // see ReserveSlots
}

func newPaths(h *Host, hidden func(a netip.Addr, named bool) bool) *Paths {
	return &Paths{host: h, hidden: hidden, probeKeys: map[peer.ID]bool{}, allowlisted: map[string]multiaddr.Multiaddr{}}
}

// Paths returns the ways between this host and others.
func (h *Host) Paths() *Paths { return h.paths }

// SubscribeIdentified tells each time that a connected peer has said where it is, or says it anew
// ([event.EvtPeerIdentificationCompleted]).
func (ps *Paths) SubscribeIdentified() (event.Subscription, error) {
	return ps.host.inner.EventBus().Subscribe(new(event.EvtPeerIdentificationCompleted),
		eventbus.BufSize(MaxMembers), eventbus.Name("muster discovery"))
}

// AddrsOf returns where a connected peer says that it can be reached. Loopback is
// left out unless it is all there is.
func (ps *Paths) AddrsOf(p peer.ID) []multiaddr.Multiaddr {
	return ps.filterAdvertised(ps.host.inner.Peerstore().Addrs(p))
}

// ClearAddrs drops where a peer is said to be that is not connected.
func (ps *Paths) ClearAddrs(p peer.ID) {
	if !ps.host.IsConnected(p) {
		ps.host.inner.Peerstore().ClearAddrs(p)
	}
}

// LocalAddrs are those of Addrs that this machine has itself, as they are now: libp2p
// looks at its links once a minute, and DHCP may answer after the agent has started.
func (ps *Paths) LocalAddrs() []multiaddr.Multiaddr {
	links, err := manet.InterfaceMultiaddrs()
	if err != nil {
		return ps.host.Addrs()
	}
	addrs, err := manet.ResolveUnspecifiedAddresses(ps.host.inner.Network().ListenAddresses(), links)
	if err != nil {
		return ps.host.Addrs()
	}
	return ps.filterAdvertised(addrs)
}

// filterAdvertised filters the addresses that identify and discovery give away.
func (ps *Paths) filterAdvertised(addrs []multiaddr.Multiaddr) []multiaddr.Multiaddr {
	var loopback, rest []multiaddr.Multiaddr
	for _, addr := range addrs {
		switch {
		case ps.isHidden(addr, false):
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

// isHidden judges an address that is announced, or dialled. What a name resolves to is judged when it is dialled.
func (ps *Paths) isHidden(addr multiaddr.Multiaddr, dialled bool) bool {
	ip := address.IP(addr)
	if !ip.IsValid() {
		return false
	}
	return ps.hidden(ip, dialled && ps.bootstrap.has(ip))
}

// AddBootstrapPeer notes who was found at an address that this node was configured with. A relay
// there has the token that it was given, however often the site has replaced it since:
// it is asked with the former ones, too, lest a rotation cuts a site that has nothing
// else in common. What it may ask is AccessBootstrap.
func (ps *Paths) AddBootstrapPeer(p peer.ID) { ps.host.credentials.addBootstrapPeer(p) }

// IsRelayed tells whether a peer is connected, and only through others.
func (ps *Paths) IsRelayed(p peer.ID) bool {
	conns := ps.host.inner.Network().ConnsToPeer(p)
	for _, c := range conns {
		if !address.IsCircuit(c.RemoteMultiaddr()) {
			return false
		}
	}
	return len(conns) > 0
}

// RelaysFor returns ways to a peer through connected nodes, at most that many. Each turn
// tries the next ones.
func (ps *Paths) RelaysFor(p peer.ID, round, limit int) []multiaddr.Multiaddr {
	var out []multiaddr.Multiaddr
	for _, r := range ps.host.Peers() { // by their IDs
		if r.ID != p && !ps.IsRelayed(r.ID) {
			out = append(out, address.CircuitVia(r.ID))
		}
	}
	if len(out) <= limit {
		return out
	}
	first := round * limit % len(out)
	return slices.Concat(out[first:], out[:first])[:limit]
}

// GossipProtocolPrefix begin the names of the protocols that carry gossip's packets. Those take any connection that is
// there, so a connection with no other stream is in nobody's use.
const GossipProtocolPrefix = "/muster/gossip/1/"

// IsSameSite tells whether a peer is connected that greets with this node's site and generation.
func (ps *Paths) IsSameSite(p peer.ID) bool { return ps.host.peers.isSameSite(p) }

// IsInUse tells whether a peer has a stream with this node, other than of gossip: that takes any
// connection that is there.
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
