package discovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/event"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/multiformats/go-multiaddr"

	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/address"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/token"
)

// Config configures the sources of peers. Each source works without the others.
type Config struct {
	Host    *p2p.Host
	Network token.Network

	MDNS      bool     // announce and listen on every LAN
	Bootstrap []string // in addition to those in the token; see address.ParseBootstrap
	BookPath  string   // address book on disk; "" keeps it in memory

	// DHT configures discovery across the Internet, which is used when peers are missing. Nil disables it.
	DHT *DHTConfig

	// Members returns the peers to dial indefinitely at their last known addresses, except those that Topology marks as
	// indirect. Both functions are called often, from any goroutine, and must not block. Either may be nil.
	Members  func() []peer.ID
	Topology func() *p2p.Topology
	// MemberAddrs returns the addresses that a member has published. They are dialled if the address book has none,
	// because most members of a large site have never been connected. It may be nil.
	MemberAddrs func(peer.ID) []multiaddr.Multiaddr

	// Rank is this node's rank while Members returns none.
	Rank Rank
	// Ready delays all dials and announcements until it is closed. A member must not start before it has loaded its
	// topology. It may be nil.
	Ready <-chan struct{}

	Log *slog.Logger // nil discards
}

// Discovery finds the other nodes of the network and keeps the host connected to
// them.
type Discovery struct {
	host             *p2p.Host
	paths            *p2p.Paths
	members          func() []peer.ID
	topology         func() *p2p.Topology
	joinerRank       Rank
	log              *slog.Logger
	book             *addressBook
	dialer           *dialer
	mdns             *mdns
	identified       event.Subscription
	cancel           context.CancelFunc
	wg               sync.WaitGroup
	probingDuplicate atomic.Bool // a probeDuplicate is in progress

	exchanges      int // since exchangesSince; owned by maintainBook
	exchangesSince time.Time
}

const (
	// bookSaveDelay batches changes, so that a starting site causes one write.
	bookSaveDelay = 2 * time.Second
	// bookPruneInterval is how often non-members are pruned from the address book.
	bookPruneInterval = time.Minute
)

// Start starts discovery. It fails if the address of a bootstrap peer or DHT server is invalid. A failure to start mDNS
// is only logged, because the other sources may suffice.
func Start(cfg Config) (*Discovery, error) {
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	if cfg.Members == nil {
		cfg.Members = func() []peer.ID { return nil }
	}
	if cfg.Topology == nil {
		cfg.Topology = func() *p2p.Topology { return nil }
	}
	var bootstrap []multiaddr.Multiaddr
	for _, s := range slices.Concat(cfg.Network.Bootstrap(), cfg.Bootstrap) {
		addr, err := address.ParseBootstrap(s)
		if err != nil {
			return nil, fmt.Errorf("bootstrap address %q %w", s, err)
		}
		bootstrap = append(bootstrap, addr)
	}
	var servers []peer.AddrInfo
	if cfg.DHT != nil {
		var err error
		if servers, err = cfg.DHT.servers(); err != nil {
			return nil, err
		}
	}
	ident, err := cfg.Host.Paths().SubscribeIdentified()
	if err != nil {
		return nil, fmt.Errorf("start discovery: %w", err)
	}

	ctx, cancel := context.WithCancel(context.Background())
	d := &Discovery{
		host: cfg.Host, paths: cfg.Host.Paths(), members: cfg.Members, topology: cfg.Topology, log: cfg.Log,
		joinerRank: cfg.Rank, identified: ident, cancel: cancel,
		book:   openAddressBook(cfg.BookPath, cfg.Log),
		dialer: newDialer(hostAdapter{cfg.Host, cfg.Host.Paths()}, cfg.Log),
	}
	for _, addr := range bootstrap {
		d.dialer.addBootstrap(addr)
	}
	for _, info := range d.book.all() {
		d.dialer.addHint(peerHint{AddrInfo: info})
	}
	d.hintSwappedPeers()
	d.dialer.wanted, d.dialer.topology, d.dialer.rank = d.wantedPeers, d.topology, d.rank
	if cfg.MemberAddrs != nil {
		d.dialer.published = cfg.MemberAddrs
	}
	whenReady := func(run func(context.Context)) {
		d.wg.Go(func() {
			if cfg.Ready != nil {
				select {
				case <-cfg.Ready:
				case <-ctx.Done():
				}
			}
			run(ctx)
		})
	}
	cfg.Host.Handle(exchangeProtocol, p2p.AccessBootstrap, d.serveExchange)
	if cfg.MDNS {
		socket, err := openMulticast(cfg.Host.Paths())
		if err != nil {
			cfg.Log.Warn("failed to start mDNS discovery", "error", err)
		} else {
			d.mdns = newMDNS(socket, cfg.Host.Networks(), cfg.Host.ID(), d.onDiscovered,
				func(from netip.Addr, port uint16) { d.probeDuplicate(ctx, from, port) }, cfg.Log)
			d.mdns.describe = d.describe
			whenReady(d.mdns.run)
		}
	}
	if cfg.DHT != nil {
		dhtSource := newRendezvous(*cfg.DHT, servers, d)
		d.wg.Go(func() { dhtSource.run(ctx) })
	}
	whenReady(d.dialer.run)
	d.wg.Go(func() { d.maintainBook(ctx) })
	d.wg.Go(func() { d.closeIdleLoop(ctx) })
	return d, nil
}

// rank returns this node's rank.
func (d *Discovery) rank() Rank {
	switch {
	case d.topology().IsHub():
		return RankHub
	case len(d.members()) > 0:
		return RankMember
	}
	return d.joinerRank
}

// describe returns what this node announces about itself, except its addresses.
func (d *Discovery) describe() peerHint {
	return peerHint{AddrInfo: peer.AddrInfo{ID: d.host.ID()}, rank: d.rank(), crowded: d.dialer.currentPlan().crowded}
}

// Crowd returns this node's view of the others. It is meaningful only while the node has no site.
func (d *Discovery) Crowd() Crowd { return d.dialer.currentPlan().crowd }

// hostAdapter implements dialHost.
type hostAdapter struct {
	*p2p.Host
	*p2p.Paths
}

// Connect dials a peer at the given addresses only. The host would otherwise also try every recently advertised
// address, eight at a time, and reach the right one too late.
func (a hostAdapter) Connect(ctx context.Context, info peer.AddrInfo) error {
	a.Paths.ClearAddrs(info.ID)
	return a.Host.Connect(ctx, info)
}

// SetNetworks updates the mDNS names after a token rotation.
func (d *Discovery) SetNetworks(n token.Networks) {
	if d.mdns != nil {
		d.mdns.setNetworks(n)
	}
}

// probeDuplicate probes an address that announced this node's ID, because any host on the LAN can replay an
// announcement. The probe reports a conflict if another node holds the key.
func (d *Discovery) probeDuplicate(ctx context.Context, from netip.Addr, port uint16) {
	if !d.probingDuplicate.CompareAndSwap(false, true) {
		return
	}
	d.wg.Go(func() {
		defer d.probingDuplicate.Store(false)
		ctx, cancel := context.WithTimeout(ctx, dialTimeout)
		defer cancel()
		if _, err := d.paths.Probe(ctx, address.Transports(from, int(port))[0]); err != nil {
			d.log.Debug("no response from host that announced this node's ID", "from", from.String(), "error", err)
		}
	})
}

// onDiscovered dials a discovered peer. A peer with a previous token is dialled only if it is a member, which must have
// missed the rotation. Any other such peer learns of the rotation when it dials this node.
func (d *Discovery) onDiscovered(hint peerHint, previous bool) {
	if previous && d.host.MembershipStatus(hint.ID) != identity.StatusMember {
		return
	}
	d.dialer.onDiscovered(hint)
}

// NetworkChanged immediately redials unreachable peers. Call it after [p2p.Host.NetworkChanged] when the machine's
// addresses have changed.
func (d *Discovery) NetworkChanged() {
	d.hintSwappedPeers()
	d.dialer.resetBackoff()
}

// hintSwappedPeers handles a DHCP server that swapped two nodes' addresses. If this node now has a peer's former
// address, that peer is also dialled at this node's former addresses.
func (d *Discovery) hintSwappedPeers() {
	for _, info := range d.book.setOwn(d.paths.LocalAddrs()) {
		d.dialer.addHint(peerHint{AddrInfo: info})
	}
}

// KnownAddrs returns the addresses of this node and of the peers in its address book, as HOST:PORT for both transports.
func (d *Discovery) KnownAddrs() map[peer.ID][]string {
	all := map[peer.ID][]string{}
	for _, info := range append(d.book.all(), peer.AddrInfo{ID: d.host.ID(), Addrs: d.host.Addrs()}) {
		for _, addr := range info.Addrs {
			if addr := address.HostPort(addr); addr != "" && !slices.Contains(all[info.ID], addr) {
				all[info.ID] = append(all[info.ID], addr)
			}
		}
	}
	return all
}

// MDNSLabel returns the label of the current token; see [multicast.NetworkName].
func (d *Discovery) MDNSLabel() string { return d.host.Networks().Current.MDNSLabel() }

// RequestConn requests a connection to an indirect member, without waiting for it. The connection is kept while it is
// in use, and for at least connRequestTTL. Requests share a budget, so the dial may be delayed.
func (d *Discovery) RequestConn(p peer.ID) { d.dialer.requestConn(p, false) }

// RequestConnNow is like RequestConn, but exempt from the budget. It is meant for commands that a user waits for.
func (d *Discovery) RequestConnNow(p peer.ID) { d.dialer.requestConn(p, true) }

// RequestSubstitutes requests connections to the members that substitute for the hubs, when those are connected but
// silent. See [p2p.Topology.Ring].
func (d *Discovery) RequestSubstitutes() { d.dialer.requestSubstitutes() }

// Close stops discovery and saves the address book. Connections stay open.
func (d *Discovery) Close() error {
	d.cancel()
	d.host.RemoveHandler(exchangeProtocol)
	err := d.identified.Close()
	d.wg.Wait()
	return errors.Join(err, d.book.save())
}

// hasMissingMembers reports whether a member that should be connected is not.
func (d *Discovery) hasMissingMembers() bool {
	topology := d.topology()
	return slices.ContainsFunc(d.members(), func(p peer.ID) bool {
		return p != d.host.ID() && !topology.IsIndirect(p) && !d.host.IsConnected(p)
	})
}

// wantedPeers returns the peers to dial indefinitely, with their last known addresses.
func (d *Discovery) wantedPeers() (members, others []peer.AddrInfo) {
	book := map[peer.ID][]multiaddr.Multiaddr{}
	for _, info := range d.book.all() {
		book[info.ID] = info.Addrs
	}
	for _, p := range d.members() {
		members = append(members, peer.AddrInfo{ID: p, Addrs: book[p]})
		delete(book, p)
	}
	for p, addrs := range book {
		others = append(others, peer.AddrInfo{ID: p, Addrs: addrs})
	}
	return members, others
}

// maintainBook records the addresses of each identified peer, starts a peer exchange with it, and removes revoked
// peers.
func (d *Discovery) maintainBook(ctx context.Context) {
	save := time.NewTimer(bookSaveDelay)
	defer save.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case e, ok := <-d.identified.Out():
			if !ok {
				return
			}
			identified := e.(event.EvtPeerIdentificationCompleted)
			if d.host.MembershipStatus(identified.Peer) == identity.StatusUser {
				continue // users are not dialled or queried for peers
			}
			d.book.put(peer.AddrInfo{ID: identified.Peer, Addrs: d.paths.AddrsOf(identified.Peer)})
			d.exchange(ctx, identified.Peer)
			if identified.Conn != nil {
				d.wg.Go(func() { d.paths.ReserveRelay(ctx, identified.Conn) })
			}
			save.Reset(bookSaveDelay)
		case <-d.dialer.rankChanged:
			d.announceRank(ctx)
		case <-save.C:
			// Limit the non-members in the address book. An attacker with the token could add any number of them, and
			// each would be dialled indefinitely, delaying the dials to members.
			members := d.members()
			nonMembers := 0 // keep the latest: one may be a relay that only other nodes are configured with
			for _, info := range d.book.all() {
				nonMember := len(members) > 0 && !slices.Contains(members, info.ID) && !d.host.IsConnected(info.ID)
				if nonMember {
					nonMembers++
				}
				surplus := nonMember && nonMembers > maxBookNonMembers
				if surplus || d.host.MembershipStatus(info.ID) == identity.StatusRevoked {
					d.book.remove(info.ID)
				}
			}
			known, _ := d.wantedPeers()
			d.paths.ReserveSlots(known, members)
			save.Reset(bookPruneInterval)
			if err := d.book.save(); err != nil {
				d.log.Warn("failed to save address book", "error", err)
			}
		}
	}
}
