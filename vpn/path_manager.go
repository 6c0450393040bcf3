package vpn

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

// PathManagerConfig configures a [PathManager].
type PathManagerConfig struct {
	VPN *VPN
	// Relay carries packets through the mesh. Nil disables relaying.
	Relay Relay
	// Changed is called when a path's problem or the result of ObservedEndpoints changes, when the device cannot be read,
	// and after NetworkChanged. It is called from any goroutine, and must not block.
	Changed func()
	// NetworkChanged is called when the machine's addresses or link MTUs change. The same rules apply as for Changed.
	NetworkChanged func()
	Log            *slog.Logger
}

// PathManager maintains the best path to each peer of the last Apply: a direct endpoint that is verified in both
// directions, or else the relay. It does not change tunnel addresses, so connections in the tunnel survive.
type PathManager struct {
	vpn            *VPN
	relay          Relay
	changed        func()
	networkChanged func()
	log            *slog.Logger
	socket         *probeSocket // nil if raw sockets are forbidden; packets are then relayed
	cancel         context.CancelFunc
	wg             sync.WaitGroup
	wake           chan struct{}

	mu           sync.Mutex
	closed       bool
	socketFailed bool // the last attempt to open socket failed, and was logged
	private      wgtypes.Key
	peers        map[wgtypes.Key]*peerPath
	byID         map[probeID]*peerPath
	sent         map[uint64]sentPing
	observed     observedEndpoints
	localReadAt  time.Time // when the machine's addresses were read; zero after a change
	load         loadMeter
}

// peerPath is a peer with its path.
type peerPath struct {
	peer  Peer
	keys  probeKeys
	state *pathState
	proxy *proxy // nil until needed
	// problem is the last one that Changed was called for.
	problem PathProblem
	// lastReset is when the peer's last reset request was honoured.
	lastReset time.Time
}

type sentPing struct {
	to   netip.AddrPort
	size int // inner packet size to emulate; 0 for a minimal ping
	peer wgtypes.Key
	at   time.Time
}

const (
	activeTickInterval = time.Second     // while searching for a path
	idleTickInterval   = 5 * time.Second // otherwise
	pingTimeout        = 5 * time.Second
	// localResyncInterval is how often the machine's addresses are read, in case netlink events were dropped.
	localResyncInterval = time.Minute
)

// StartPathManager starts a PathManager. Close it before closing the VPN.
func StartPathManager(cfg PathManagerConfig) (*PathManager, error) {
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	if cfg.Changed == nil {
		cfg.Changed = func() {}
	}
	if cfg.NetworkChanged == nil {
		cfg.NetworkChanged = func() {}
	}
	ctx, cancel := context.WithCancel(context.Background())
	p := &PathManager{
		vpn: cfg.VPN, relay: cfg.Relay, changed: cfg.Changed,
		networkChanged: cfg.NetworkChanged, log: cfg.Log, cancel: cancel, wake: make(chan struct{}, 1),
		peers: map[wgtypes.Key]*peerPath{}, byID: map[probeID]*peerPath{}, sent: map[uint64]sentPing{},
		observed: observedEndpoints{byPeer: map[wgtypes.Key]observation{}},
	}
	links, addrs := make(chan netlink.LinkUpdate, 16), make(chan netlink.AddrUpdate, 16)
	if err := errors.Join(
		netlink.LinkSubscribe(links, ctx.Done()), netlink.AddrSubscribe(addrs, ctx.Done()),
	); err != nil {
		cancel()
		return nil, fmt.Errorf("watch network interfaces: %w", err)
	}
	p.wg.Go(func() { watchLinks(ctx, links, addrs, p.log, p.NetworkChanged) })
	p.wg.Go(func() { p.run(ctx) })
	return p, nil
}

// PathTo returns the path to the peer with the given mesh address, and any problem with it.
func (p *PathManager) PathTo(address netip.Addr) (Path, PathProblem) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, peer := range p.peers {
		if peer.peer.Address == address {
			return peer.state.path, peer.state.problem()
		}
	}
	return PathNone, ProblemNone
}

// ObservedEndpoints returns this node's NAT mappings: the endpoints at which peers see it, other than its own
// addresses.
func (p *PathManager) ObservedEndpoints() []netip.AddrPort {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.observed.majority()
}

// Close stops the PathManager. The device keeps its current endpoints.
func (p *PathManager) Close() error {
	p.cancel()
	p.mu.Lock()
	p.closed = true
	socket := p.socket
	p.socket = nil
	var proxies []*proxy
	for _, peer := range p.peers {
		if peer.proxy != nil {
			proxies = append(proxies, peer.proxy)
		}
	}
	p.mu.Unlock()
	var all error
	if socket != nil {
		all = socket.close()
	}
	for _, x := range proxies {
		all = errors.Join(all, x.close())
	}
	p.wg.Wait()
	return all
}

// NetworkChanged re-evaluates every path.
func (p *PathManager) NetworkChanged() {
	now := time.Now()
	p.mu.Lock()
	clear(p.observed.byPeer)
	p.localReadAt = time.Time{}
	for _, peer := range p.peers {
		peer.state.onNetworkChange(now)
	}
	p.mu.Unlock()
	p.trigger()
	p.networkChanged()
	p.changed()
}

// ConfigApplied makes the PathManager pick up the last Apply immediately. Otherwise it would notice a new peer seconds
// later.
func (p *PathManager) ConfigApplied() { p.trigger() }

func (p *PathManager) trigger() {
	select {
	case p.wake <- struct{}{}:
	default:
	}
}

func (p *PathManager) run(ctx context.Context) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		case <-p.wake:
		}
		timer.Reset(p.tick(ctx, time.Now()))
	}
}

// tick advances every peer's state, and returns the time until the next tick.
func (p *PathManager) tick(ctx context.Context, now time.Time) time.Duration {
	config, views, err := p.vpn.snapshot()
	if err != nil {
		p.log.Debug("failed to read VPN device state", "error", err)
		p.changed() // the next Apply recreates the device
		return idleTickInterval
	}
	p.mu.Lock()
	moved := p.refreshLocal(now)
	p.syncPeers(config, now)
	expired := p.observed.expire(now)
	maps.DeleteFunc(p.sent, func(_ uint64, ping sentPing) bool { return now.Sub(ping.at) > pingTimeout })
	next := idleTickInterval
	pending := map[*peerPath]pathActions{}
	var needed []string
	for key, peer := range p.peers {
		if p.staysIdle(peer, views[key], now) {
			continue
		}
		relay := false
		if p.relay != nil && !(peer.state.path == PathDirect && peer.state.isSettled(now)) {
			overdue := peer.state.isOverdue(now, views[key], p.relay.IsNeighbour(peer.peer.ID), p.load)
			proxyFailed := peer.proxy != nil && !peer.proxy.isHealthy(now)
			relay = overdue && p.relay.IsConnected(peer.peer.ID) && !proxyFailed
			if peer.state.needsMesh(now, overdue) {
				needed = append(needed, peer.peer.ID)
			}
		}
		keepalive := p.observed.needsKeepalive(peer.peer, peer.state.path, peer.state.endpoint)
		pending[peer] = peer.state.tick(now, views[key], relay, keepalive)
		if !peer.state.isSettled(now) {
			next = activeTickInterval
		}
		direct := peer.state.path == PathDirect && !views[key].isRelayed()
		if x := peer.proxy; x != nil && direct && x.isIdle(now) {
			peer.proxy = nil
			p.wg.Go(func() { _ = x.close() }) // asynchronously: its goroutines may wait for p.mu
		}
	}
	p.mu.Unlock()
	for _, id := range needed {
		p.relay.RequestConn(id)
	}
	if expired {
		p.changed()
	}
	if moved {
		p.NetworkChanged()
	}
	for peer, actions := range pending {
		p.execute(ctx, peer, actions)
	}
	return next
}

// refreshLocal reads the machine's addresses if that is due, and reports whether they changed. The caller holds p.mu.
func (p *PathManager) refreshLocal(now time.Time) (moved bool) {
	if now.Sub(p.localReadAt) < localResyncInterval {
		return false
	}
	local, err := LocalPrefixes()
	if err != nil {
		p.log.Debug("failed to list local addresses", "error", err)
		return false
	}
	p.localReadAt = now
	return p.observed.setLocal(local)
}

// staysIdle reports whether a peer needs no path yet, and otherwise wakes it. Verifying the path between every two
// workers of a large site would take N² handshakes, although most never exchange a packet. The caller holds p.mu.
func (p *PathManager) staysIdle(peer *peerPath, d peerStats, now time.Time) bool {
	if peer.state.path != PathIdle {
		return false
	}
	hasTraffic := d.sent > 0 || d.received > 0
	isNeighbour := p.relay == nil || p.relay.IsNeighbour(peer.peer.ID)
	if !hasTraffic && !isNeighbour && p.observed.canIdle(peer.peer, d) {
		return true
	}
	peer.state.wake(now, hasTraffic)
	return false
}

// syncPeers reconciles p.peers with the device's configuration. The caller holds p.mu.
func (p *PathManager) syncPeers(config Config, now time.Time) {
	if p.socket == nil && config.Port != 0 && !p.closed {
		socket, err := openProbeSocket(config.Port, p.handleProbe)
		if err != nil && !p.socketFailed {
			p.log.Warn("cannot probe direct paths, relaying traffic through the mesh", "error", err)
		}
		p.socketFailed = err != nil
		p.socket = socket
	}
	wanted := map[wgtypes.Key]bool{}
	for _, c := range config.Peers {
		wanted[c.PublicKey] = true
		peer := p.peers[c.PublicKey]
		if peer == nil || p.private != config.PrivateKey || peer.peer.ID != c.ID {
			keys, err := newProbeKeys(config.PrivateKey, c.PublicKey)
			if err != nil {
				continue // WireGuard rejects such a key too
			}
			if peer != nil {
				p.removePeer(peer)
			}
			peer = &peerPath{keys: keys, state: newPathState(now)}
			peer.state.path = PathIdle // until staysIdle decides
			p.peers[c.PublicKey], p.byID[keys.remoteID] = peer, peer
		}
		peer.peer = c
		peer.state.setCandidates(c.Candidates, now)
	}
	p.private = config.PrivateKey
	for key, peer := range p.peers {
		if !wanted[key] {
			p.removePeer(peer)
		}
	}
}

// removePeer drops a peer. The caller holds p.mu.
func (p *PathManager) removePeer(peer *peerPath) {
	delete(p.peers, peer.peer.PublicKey)
	delete(p.byID, peer.keys.remoteID)
	delete(p.observed.byPeer, peer.peer.PublicKey)
	if x := peer.proxy; x != nil {
		p.wg.Go(func() { _ = x.close() }) // asynchronously: its goroutines may wait for p.mu
	}
}

// execute carries out a pathState's actions.
func (p *PathManager) execute(ctx context.Context, peer *peerPath, actions pathActions) {
	for _, to := range actions.ping {
		p.ping(peer, to, 0)
	}
	p.mu.Lock()
	target, path, at, limit := peer.peer, peer.state.path, peer.state.endpoint, peer.state.mtu.limit
	load, problemChanged := p.load, peer.problem != peer.state.problem()
	peer.problem = peer.state.problem()
	p.mu.Unlock()
	for _, size := range actions.mtuProbes {
		p.ping(peer, at, size)
	}
	if actions.applyMTU {
		if err := p.vpn.setPeerMTU(target, limit); err != nil {
			p.log.Warn("failed to set peer MTU, large packets may be dropped", "peer", target.ID, "error", err)
		}
	}
	if actions.announceRound {
		if x := p.proxyFor(target.ID); x != nil {
			x.enqueue(encodeFrame(frameRound, nil))
		}
	}
	if actions.requestReset {
		if x := p.proxyFor(target.ID); x != nil {
			p.log.Debug("peer is not answering handshakes, requesting a reset", "peer", target.ID)
			x.enqueue(encodeFrame(frameReset, nil))
		}
	}
	endpoint := actions.endpoint
	if actions.relay {
		if x := p.proxyFor(target.ID); x != nil {
			endpoint = x.endpoint()
		}
	}
	if endpoint.IsValid() {
		grace, err := p.vpn.setEndpoint(ctx, target, endpoint)
		if err != nil {
			p.log.Debug("failed to set peer endpoint", "peer", target.ID, "error", err)
		}
		if grace > 0 {
			time.AfterFunc(load.scale(grace), func() { p.retryHandshake(target, endpoint) })
		}
	}
	if actions.triggerHandshake {
		triggerHandshake(ctx, target.Address)
	}
	if actions.changed {
		p.log.Info("path to peer changed",
			"peer", target.ID, "route", string(path), "endpoint", at.String(), "mtu", limit)
	}
	if problemChanged { // the path itself is only status, which is read on demand
		p.changed()
	}
}

func (p *PathManager) retryHandshake(target Peer, to netip.AddrPort) {
	p.mu.Lock()
	closed := p.closed
	p.mu.Unlock()
	if closed {
		return
	}
	if err := p.vpn.retryHandshake(context.Background(), target, to); err != nil {
		p.log.Debug("failed to retry handshake", "peer", target.ID, "error", err)
	}
}

// find returns a peer by its ID, or nil. The caller holds p.mu.
func (p *PathManager) find(id string) *peerPath {
	for _, peer := range p.peers {
		if peer.peer.ID == id {
			return peer
		}
	}
	return nil
}

func (p *PathManager) ping(peer *peerPath, to netip.AddrPort, size int) {
	var tx [8]byte
	rand.Read(tx[:])
	b := probe{kind: ping, tx: binary.BigEndian.Uint64(tx[:])}
	p.mu.Lock()
	socket := p.socket
	p.sent[b.tx] = sentPing{to: to, size: size, peer: peer.peer.PublicKey, at: time.Now()}
	p.mu.Unlock()
	if socket != nil {
		socket.send(to, padProbe(peer.keys.encode(b), size))
	}
}

// handleProbe handles an untrusted datagram that may be a probe.
func (p *PathManager) handleProbe(from netip.AddrPort, raw []byte) {
	raw = raw[:min(len(raw), probeSize)]
	msg, err := decodeProbe(raw)
	if err != nil {
		return
	}
	p.mu.Lock()
	peer := p.byID[msg.id]
	if peer == nil || p.closed || !peer.keys.verify(raw) {
		p.mu.Unlock()
		return
	}
	socket, now := p.socket, time.Now()
	var actions pathActions
	changed := false
	switch msg.kind {
	case ping:
		actions = peer.state.onPing(from, now)
	case pong:
		sent, ours := p.sent[msg.tx]
		if !ours || sent.peer != peer.peer.PublicKey || sent.to != from {
			p.mu.Unlock()
			return
		}
		delete(p.sent, msg.tx)
		if isOnLink(from, p.observed.local) {
			p.load.observe(now.Sub(sent.at))
		}
		actions = peer.state.onPong(from, now)
		if from == peer.state.endpoint {
			peer.state.mtu.onAck(sent.size)
		}
		changed = p.observed.record(peer.peer.PublicKey, msg.observed, now)
	}
	p.mu.Unlock()
	if msg.kind == ping && socket != nil {
		socket.send(from, peer.keys.encode(probe{kind: pong, tx: msg.tx, observed: from}))
	}
	p.execute(context.Background(), peer, actions)
	if changed {
		p.changed()
	}
}
