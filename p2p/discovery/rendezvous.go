package discovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"strconv"
	"sync"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p"
	dht "github.com/libp2p/go-libp2p-kad-dht"
	libp2phost "github.com/libp2p/go-libp2p/core/host"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"
	rcmgr "github.com/libp2p/go-libp2p/p2p/host/resource-manager"
	"github.com/multiformats/go-multiaddr"

	"github.com/muster-edge/muster/internal/backoff"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/address"
	"github.com/muster-edge/muster/p2p/token"
)

// rendezvousProtocol is served by the ephemeral DHT host. It writes the encrypted record to every stream and reads
// nothing.
const rendezvousProtocol protocol.ID = "/muster/rendezvous/1"

const (
	// Wait before contacting the public DHT. mDNS, a bootstrap address or the address book usually finds the site
	// within seconds, which avoids revealing it to the DHT.
	rendezvousStartDelay = 20 * time.Second

	// republishInterval is how often a node republishes its record, in addition to whenever the name changes. DHT
	// servers expire records after a day or two.
	republishInterval = 12 * time.Hour

	// The delay between lookups doubles. Each lookup costs tens of kilobytes.
	minLookupBackoff         = 30 * time.Second
	maxLookupBackoffIsolated = 15 * time.Minute // while no peer is connected
	maxLookupBackoff         = 2 * time.Hour    // while only some are missing; their old addresses are dialled too

	lookupTimeout = 90 * time.Second // per lookup
	recordTimeout = 10 * time.Second // per provider
	maxProviders  = 32               // providers queried per lookup

	// Any host on the Internet may connect to the ephemeral host to fetch its record. With libp2p's default limits,
	// such clients could pin an eighth of the machine's memory. Each stream may buffer 256 KB of unread data.
	maxInboundConns   = 32
	maxInboundStreams = 2 * maxInboundConns
)

// DHTConfig configures discovery through a Kademlia DHT.
type DHTConfig struct {
	// Bootstrap lists the initial DHT servers, as multiaddrs with /p2p/ID. The default is libp2p's public servers.
	Bootstrap []string
	// Listen lists the addresses of the ephemeral DHT host. The default is all addresses.
	Listen []netip.Addr

	startDelay time.Duration    // rendezvousStartDelay if 0
	clock      func() time.Time // time.Now if nil
}

func (c DHTConfig) servers() ([]peer.AddrInfo, error) {
	if len(c.Bootstrap) == 0 {
		return dht.GetDefaultBootstrapPeerAddrInfos(), nil
	}
	var all []peer.AddrInfo
	for _, s := range c.Bootstrap {
		info, err := address.ParseDHTServer(s)
		if err != nil {
			return nil, err
		}
		all = append(all, info)
	}
	return all, nil
}

// rendezvous accesses the DHT through an ephemeral host with its own key, so that the node's own host only ever
// connects to members. Between lookups the ephemeral host has no connections, only a port that serves the record.
type rendezvous struct {
	config            DHTConfig
	servers           []peer.AddrInfo
	host              *p2p.Host
	onDiscovered      func(hint peerHint, previous bool)
	describe          func() peerHint
	hasMissingMembers func() bool
	log               *slog.Logger

	dhtHost        libp2phost.Host // nil until a DHT was reached
	published      cid.Cid
	publishedAt    time.Time
	publishedAddrs []multiaddr.Multiaddr // this node's addresses at publishedAt
}

func newRendezvous(cfg DHTConfig, servers []peer.AddrInfo, d *Discovery) *rendezvous {
	cfg.startDelay = cmp.Or(cfg.startDelay, rendezvousStartDelay)
	if cfg.clock == nil {
		cfg.clock = time.Now
	}
	return &rendezvous{
		config: cfg, servers: servers, host: d.host, log: d.log,
		onDiscovered: d.onDiscovered, describe: d.describe, hasMissingMembers: d.hasMissingMembers,
	}
}

// run publishes and looks up peers until ctx is done.
func (r *rendezvous) run(ctx context.Context) {
	defer r.closeHost()
	first := min(minLookupBackoff, 2*r.config.startDelay)
	delay := first
	var lastLookup time.Time
	for {
		if process.Sleep(ctx, backoff.Jitter(2*r.config.startDelay)) != nil {
			return
		}
		alone := len(r.host.Peers()) == 0
		search := alone || r.hasMissingMembers()
		retry := backoff.Policy{Min: first, Max: maxLookupBackoff}
		if alone {
			retry.Max = maxLookupBackoffIsolated
		}
		delay = min(delay, retry.Max)
		if due := search || r.isPublishDue(); !due || time.Since(lastLookup) < backoff.Jitter(delay) {
			continue
		}
		err := r.runRound(ctx, search)
		if err != nil && ctx.Err() == nil {
			r.log.Debug("DHT", "error", err)
		}
		lastLookup = time.Now()
		if delay = retry.Next(delay); err == nil && !search {
			delay = first
		}
	}
}

// isPublishDue reports whether this node's DHT record is missing or stale.
func (r *rendezvous) isPublishDue() bool {
	return time.Since(r.publishedAt) >= republishInterval || !sameAddrs(r.publishedAddrs, normalizeAddrs(r.host.Addrs())) ||
		r.published != rendezvousCID(r.host.Networks().Current, r.config.clock(), 0)
}

// runRound publishes this node's record if that is due, and then looks up peers if search is set.
func (r *rendezvous) runRound(ctx context.Context, search bool) error {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	if err := r.startHost(); err != nil {
		return err
	}
	h := r.dhtHost
	kad, err := dht.New(ctx, h, dht.Mode(dht.ModeClient), dht.DisableAutoRefresh(), dht.BootstrapPeers(r.servers...))
	if err != nil {
		return fmt.Errorf("start DHT client: %w", err)
	}
	defer func() {
		_ = kad.Close() // never reused
		for _, p := range h.Network().Peers() {
			_ = h.Network().ClosePeer(p)
		}
	}()
	if err := r.connectServers(ctx, kad); err != nil {
		if r.publishedAt.IsZero() {
			r.closeHost() // without Internet access the host is not needed
		}
		return err
	}
	// Publish first, so that of two nodes that search simultaneously, one finds the other.
	networks := r.host.Networks()
	if r.isPublishDue() {
		err = r.publish(ctx, kad, networks.Current)
	}
	if search {
		queried := map[peer.ID]bool{h.ID(): true}
		for _, window := range []int{0, -1, 1} {
			r.search(ctx, kad, networks.Current, window, queried)
		}
		// A member that missed a token rotation still publishes under the old name.
		for _, previous := range networks.Previous {
			r.search(ctx, kad, previous, 0, queried)
		}
	}
	return err
}

func (r *rendezvous) publish(ctx context.Context, kad *dht.IpfsDHT, n token.Network) error {
	name, from := rendezvousCID(n, r.config.clock(), 0), normalizeAddrs(r.host.Addrs())
	if err := kad.Provide(ctx, name, true); err != nil {
		return fmt.Errorf("publish DHT record: %w", err)
	}
	r.published, r.publishedAt, r.publishedAddrs = name, time.Now(), from
	return nil
}

// connectServers connects to the DHT servers and waits until the routing table has an entry.
func (r *rendezvous) connectServers(ctx context.Context, kad *dht.IpfsDHT) error {
	var errs []error
	for _, s := range r.servers {
		dialCtx, cancel := context.WithTimeout(ctx, p2p.DialTimeout)
		errs = append(errs, r.dhtHost.Connect(dialCtx, s))
		cancel()
	}
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	timeout := time.NewTimer(p2p.DialTimeout)
	defer timeout.Stop()
	for kad.RoutingTable().Size() == 0 {
		if len(r.dhtHost.Network().Peers()) == 0 {
			return fmt.Errorf("no DHT server is reachable: %w", errors.Join(errs...))
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-timeout.C:
			return errors.New("timed out waiting for the DHT routing table")
		case <-tick.C:
		}
	}
	return nil
}

// search fetches the record of every DHT provider of the network's name for one time window. The fetches are
// concurrent, because the DHT keeps listing the ephemeral hosts of a machine's earlier runs for a day, and each dead
// host takes a full timeout.
func (r *rendezvous) search(
	ctx context.Context, kad *dht.IpfsDHT, n token.Network, window int, queried map[peer.ID]bool,
) {
	name := rendezvousCID(n, r.config.clock(), window)
	var wg sync.WaitGroup
	defer wg.Wait()
	for found := range kad.FindProvidersAsync(ctx, name, maxProviders) {
		if queried[found.ID] || len(queried) > maxProviders {
			continue
		}
		queried[found.ID] = true
		wg.Go(func() {
			info, err := r.fetchRecord(ctx, n, found)
			if err != nil {
				r.log.Debug("failed to fetch rendezvous record", "peer", found.ID.String(), "error", err)
				return
			}
			if info.ID != r.host.ID() {
				r.onDiscovered(info, !n.Equal(r.host.Networks().Current))
			}
		})
	}
}

// fetchRecord fetches a node's addresses from its ephemeral host.
func (r *rendezvous) fetchRecord(ctx context.Context, n token.Network, from peer.AddrInfo) (peerHint, error) {
	ctx, cancel := context.WithTimeout(ctx, recordTimeout)
	defer cancel()
	if err := r.dhtHost.Connect(ctx, from); err != nil {
		return peerHint{}, err
	}
	s, err := r.dhtHost.NewStream(ctx, from.ID, rendezvousProtocol)
	if err != nil {
		return peerHint{}, err
	}
	defer func() { _ = s.Reset() }() // nothing more will be read
	if err := s.SetDeadline(time.Now().Add(recordTimeout)); err != nil {
		return peerHint{}, err
	}
	raw, err := io.ReadAll(io.LimitReader(s, maxRendezvousRecord+1))
	if err != nil {
		return peerHint{}, err
	}
	info, err := openRendezvous(n, raw)
	if err != nil {
		return peerHint{}, err
	}
	info.Addrs = append(info.Addrs, addrsAtIP(s.Conn().RemoteMultiaddr(), info.Addrs)...)
	return info, nil
}

// addrsAtIP combines the node's port with the IP address at which its ephemeral host was reached. The record may lack
// that address, because a machine behind its provider's NAT does not know its public IP.
func addrsAtIP(at multiaddr.Multiaddr, addrs []multiaddr.Multiaddr) []multiaddr.Multiaddr {
	addr := address.IP(at)
	if !addr.IsValid() {
		return nil
	}
	for _, a := range addrs {
		for _, code := range []int{multiaddr.P_TCP, multiaddr.P_UDP} {
			text, _ := a.ValueForProtocol(code) // "" if the address has no such port
			if port, err := strconv.Atoi(text); err == nil {
				forms := address.Transports(addr, port)
				return forms[:]
			}
		}
	}
	return nil
}

func (r *rendezvous) startHost() error {
	if r.dhtHost != nil {
		return nil
	}
	limits, err := newDHTResourceManager()
	if err != nil {
		return fmt.Errorf("start ephemeral DHT host: %w", err)
	}
	h, err := libp2p.New(
		libp2p.NoListenAddrs,
		libp2p.ResourceManager(limits),
		libp2p.UserAgent("libp2p"), // indistinguishable from other DHT clients
		libp2p.DisableRelay(),
		libp2p.DisableMetrics(),
		libp2p.Ping(false),
	)
	if err != nil {
		return errors.Join(fmt.Errorf("start ephemeral DHT host: %w", err), limits.Close())
	}
	if err := p2p.Listen(h, r.config.Listen, 0); err != nil {
		return errors.Join(fmt.Errorf("start ephemeral DHT host: %w", err), h.Close())
	}
	h.SetStreamHandler(rendezvousProtocol, func(s network.Stream) {
		err := s.SetDeadline(time.Now().Add(recordTimeout))
		if err == nil {
			self := r.describe()
			self.Addrs = r.host.Addrs()
			_, err = s.Write(sealRendezvous(r.host.Networks().Current, self))
		}
		if err != nil || s.Close() != nil {
			_ = s.Reset()
		}
	})
	r.dhtHost = h
	return nil
}

// newDHTResourceManager returns libp2p's limits for the smallest machine, with fewer inbound connections and streams.
func newDHTResourceManager() (network.ResourceManager, error) {
	limits := rcmgr.PartialLimitConfig{
		System: rcmgr.ResourceLimits{ConnsInbound: maxInboundConns, StreamsInbound: maxInboundStreams},
	}.Build(rcmgr.DefaultLimits.Scale(0, 0))
	return rcmgr.NewResourceManager(rcmgr.NewFixedLimiter(limits), rcmgr.WithMetricsDisabled())
}

func (r *rendezvous) closeHost() {
	if r.dhtHost != nil {
		if err := r.dhtHost.Close(); err != nil {
			r.log.Debug("failed to close ephemeral DHT host", "error", err)
		}
		r.dhtHost = nil
	}
}
