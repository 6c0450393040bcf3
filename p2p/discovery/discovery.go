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

// Config says where to look for peers. Each source works without the
// others.
type Config struct {
	Host    *p2p.Host
	Network token.Network

	MDNS      bool     // announce and listen on every LAN
	Bootstrap []string // beside those in the token; see ParseBootstrap
	BookPath  string   // address book on disk; "" keeps it in memory

	// DHT is where to look across the Internet when peers are lacking; nil leaves
	// it alone.
	DHT *DHTConfig

	// Members are dialled for as long as they are members, wherever they were
	// last, but for those that are far by Topology. Both are asked often, from
	// any goroutine, and must not block. Nil: none.
	Members  func() []peer.ID
	Topology func() *p2p.Topology

	Log *slog.Logger // nil discards
}

// Discovery finds the other nodes of the network and keeps the host connected to
// them.
type Discovery struct {
	host             *p2p.Host
	paths            *p2p.Paths
	members          func() []peer.ID
	topology         func() *p2p.Topology
	log              *slog.Logger
	book             *addressBook
	dialer           *dialer
	mdns             *mdns
	identified       event.Subscription
	cancel           context.CancelFunc
	wg               sync.WaitGroup
	probingDuplicate atomic.Bool // at whoever has this node's ID

	exchanges      int // since exchangesSince; of maintainBook alone
	exchangesSince time.Time
}

const (
	// bookSaveDelay gathers changes, so that a site that starts costs one write.
	bookSaveDelay = 2 * time.Second
	// bookPruneInterval is how often it is looked who of the book is a member.
	bookPruneInterval = time.Minute
)

// Start fails on an address of a bootstrap peer or DHT server that cannot be read. mDNS that
// cannot start is logged: the other sources may do.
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
		identified: ident, cancel: cancel,
		book:   openAddressBook(cfg.BookPath, cfg.Log),
		dialer: newDialer(hostAdapter{cfg.Host, cfg.Host.Paths()}, cfg.Log),
	}
	for _, addr := range bootstrap {
		d.dialer.addBootstrap(addr)
	}
	for _, info := range d.book.all() {
		d.dialer.addHint(info)
	}
	d.dialer.wanted, d.dialer.topology = d.wantedPeers, d.topology
	cfg.Host.Handle(exchangeProtocol, p2p.AccessBootstrap, d.serveExchange)
	if cfg.MDNS {
		socket, err := openMulticast(cfg.Host.Paths())
		if err != nil {
			cfg.Log.Warn("mDNS is off", "error", err)
		} else {
			d.mdns = newMDNS(socket, cfg.Host.Networks(), cfg.Host.ID(), d.onDiscovered,
				func(from netip.Addr, port uint16) { d.probeDuplicate(ctx, from, port) }, cfg.Log)
			d.wg.Go(func() { d.mdns.run(ctx) })
		}
	}
	if cfg.DHT != nil {
		dhtSource := newRendezvous(*cfg.DHT, servers, d)
		d.wg.Go(func() { dhtSource.run(ctx) })
	}
	d.wg.Go(func() { d.dialer.run(ctx) })
	d.wg.Go(func() { d.maintainBook(ctx) })
	d.wg.Go(func() { d.closeIdleLoop(ctx) })
	return d, nil
}

// hostAdapter is all of a host that the dialer needs.
type hostAdapter struct {
	*p2p.Host
	*p2p.Paths
}

// Connect dials a peer at these addresses and no others. The host would also try all that was said of it in the last
// minutes, eight at a time, and come to the right one too late.
func (a hostAdapter) Connect(ctx context.Context, info peer.AddrInfo) error {
	a.Paths.ClearAddrs(info.ID)
	return a.Host.Connect(ctx, info)
}

// SetNetworks changes the names under which nodes find each other, after a
// rotation of the token.
func (d *Discovery) SetNetworks(n token.Networks) {
	if d.mdns != nil {
		d.mdns.setNetworks(n)
	}
}

// probeDuplicate asks an address at which this node's ID was announced who is there: anybody on the LAN can repeat what he
// heard. The probe reports another holder of the key.
func (d *Discovery) probeDuplicate(ctx context.Context, from netip.Addr, port uint16) {
	if !d.probingDuplicate.CompareAndSwap(false, true) {
		return
	}
	d.wg.Go(func() {
		defer d.probingDuplicate.Store(false)
		ctx, cancel := context.WithTimeout(ctx, dialTimeout)
		defer cancel()
		if _, err := d.paths.Probe(ctx, address.Transports(from, int(port))[0]); err != nil {
			d.log.Debug("nobody answers where this node's ID was announced", "from", from.String(), "error", err)
		}
	})
}

// onDiscovered dials who is on the LAN. One that knows only a token which was replaced
// is dialled if it is a member that was away; if not, it will dial, and then it
// is told.
func (d *Discovery) onDiscovered(info peer.AddrInfo, previous bool) {
	if previous && d.host.MembershipStatus(info.ID) != identity.StatusMember {
		return
	}
	d.dialer.onDiscovered(info)
}

// NetworkChanged is to be called when the machine's addresses changed, after [p2p.Host.NetworkChanged]: who could not be reached from
// where it was is dialled at once.
func (d *Discovery) NetworkChanged() { d.dialer.resetBackoff() }

// KnownAddrs returns where this node, and those that it was connected to, can be reached: as HOST:PORT, for both transports.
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

// RequestConn has a member connected that is far, for as long as it is used and connRequestTTL at least. It does not wait for it.
func (d *Discovery) RequestConn(p peer.ID) { d.dialer.requestConn(p) }

// Close ends discovery and saves the book. Connections stay.
func (d *Discovery) Close() error {
	d.cancel()
	d.host.RemoveHandler(exchangeProtocol)
	err := d.identified.Close()
	d.wg.Wait()
	return errors.Join(err, d.book.save())
}

// hasMissingMembers tells whether a member is not connected that should be.
func (d *Discovery) hasMissingMembers() bool {
	topology := d.topology()
	return slices.ContainsFunc(d.members(), func(p peer.ID) bool {
		return p != d.host.ID() && !topology.IsIndirect(p) && !d.host.IsConnected(p)
	})
}

// wantedPeers lists whom the dialer must never give up, with where they were last.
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

// maintainBook notes where peers are each time that one was identified, asks it for
// others, and forgets the revoked.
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
				continue // it is no node: nobody dials it, or asks it for others
			}
			d.book.put(peer.AddrInfo{ID: identified.Peer, Addrs: d.paths.AddrsOf(identified.Peer)})
			d.exchange(ctx, identified.Peer)
			if identified.Conn != nil {
				d.wg.Go(func() { d.paths.ReserveRelay(ctx, identified.Conn) })
			}
			save.Reset(bookSaveDelay)
		case <-save.C:
			// Somebody with the token can put any number of entries here, and each is dialled for ever. Members must
			// not wait for them.
			members := d.members()
			nonMembers := 0 // the latest stay, as one may be a relay that only others are configured with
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
				d.log.Warn("address book", "error", err)
			}
		}
	}
}
