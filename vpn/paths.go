package vpn

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

// PathsConfig says what the search for paths works with.
type PathsConfig struct {
	VPN *VPN
	// Carrier takes packets through the mesh; nil: there is no relay.
	Carrier Carrier
	// Changed is called when a path or what Observed returns is another, when the device cannot be read, and after
	// Moved. Any goroutine may call it, and it must not block.
	Changed func()
	// Moved is called when the machine's addresses or the MTU of its links changed, as Changed is.
	Moved func()
	Log   *slog.Logger
}

// Paths keeps the best way to every peer of the last Apply: directly to an
// endpoint that was proved to work both ways, else through the mesh. It changes
// the device's endpoints and nothing else, so connections inside survive.
type Paths struct {
	vpn     *VPN
	carrier Carrier
	changed func()
	moved   func()
	log     *slog.Logger
	socket  *probeSocket // nil: this machine forbids it; packets go through the mesh
	cancel  context.CancelFunc
	wg      sync.WaitGroup
	wake    chan struct{}

	mu      sync.Mutex
	closed  bool
	blind   bool // there was no socket at the last try, which was said
	private wgtypes.Key
	peers   map[wgtypes.Key]*peerPath
	byID    map[probeID]*peerPath
	sent    map[uint64]sentPing
	seen    sightings
}

// peerPath is a peer with its path.
type peerPath struct {
	peer  Peer
	keys  probeKeys
	state *pathState
	proxy *proxy // nil until it is needed
	// renewed is when the peer last asked to be made anew.
	renewed time.Time
}

type sentPing struct {
	to   netip.AddrPort
	size int // of the packet that WireGuard would carry; 0: as small as a ping is
	peer wgtypes.Key
	at   time.Time
}

const (
	tickBusy    = time.Second     // while a path is looked for
	tickQuiet   = 5 * time.Second // otherwise
	pingExpires = 5 * time.Second
)

// StartPaths works until Close, which must come before the VPN's.
func StartPaths(cfg PathsConfig) (*Paths, error) {
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	if cfg.Changed == nil {
		cfg.Changed = func() {}
	}
	if cfg.Moved == nil {
		cfg.Moved = func() {}
	}
	ctx, cancel := context.WithCancel(context.Background())
	p := &Paths{
		vpn: cfg.VPN, carrier: cfg.Carrier, changed: cfg.Changed,
		moved: cfg.Moved, log: cfg.Log, cancel: cancel, wake: make(chan struct{}, 1),
		peers: map[wgtypes.Key]*peerPath{}, byID: map[probeID]*peerPath{}, sent: map[uint64]sentPing{},
		seen: sightings{by: map[wgtypes.Key]observation{}},
	}
	links, addrs := make(chan netlink.LinkUpdate, 16), make(chan netlink.AddrUpdate, 16)
	if err := errors.Join(
		netlink.LinkSubscribe(links, ctx.Done()), netlink.AddrSubscribe(addrs, ctx.Done()),
	); err != nil {
		cancel()
		return nil, fmt.Errorf("watch the machine's links: %w", err)
	}
	p.wg.Go(func() { watchLinks(ctx, links, addrs, p.log, p.NetworkChanged) })
	p.wg.Go(func() { p.run(ctx) })
	return p, nil
}

// Of returns the path to a peer, by its mesh address, and what is wrong with it.
func (p *Paths) Of(address netip.Addr) (Path, Flaw) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, peer := range p.peers {
		if peer.peer.Address == address {
			return peer.state.path, peer.state.flaw()
		}
	}
	return PathNone, FlawNone
}

// Observed returns the endpoints under which peers see this node, where these are
// not its own addresses: what a router in between has mapped.
func (p *Paths) Observed() []netip.AddrPort {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.seen.agreed()
}

// Close ends the search. The device keeps the endpoints that it has.
func (p *Paths) Close() error {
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

// NetworkChanged looks at every path anew.
func (p *Paths) NetworkChanged() {
	now := time.Now()
	p.mu.Lock()
	clear(p.seen.by)
	for _, peer := range p.peers {
		peer.state.shake(now)
	}
	p.mu.Unlock()
	p.poke()
	p.moved()
	p.changed()
}

// Applied takes up what the VPN was told last. Without it a new peer would be looked
// for seconds later.
func (p *Paths) Applied() { p.poke() }

func (p *Paths) poke() {
	select {
	case p.wake <- struct{}{}:
	default:
	}
}

func (p *Paths) run(ctx context.Context) {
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

// tick looks at all peers once and returns when to do so again.
func (p *Paths) tick(ctx context.Context, now time.Time) time.Duration {
	config, views, err := p.vpn.look()
	if err != nil {
		p.log.Debug("look at the VPN device", "error", err)
		p.changed() // the next Apply makes it anew
		return tickQuiet
	}
	local, err := LocalPrefixes()
	if err != nil {
		p.log.Debug("read own addresses", "error", err)
	}
	p.mu.Lock()
	moved := err == nil && p.seen.move(local) // the kernel's news may have been too much to hear
	p.follow(config, now)
	forgot := p.seen.expire(now)
	for tx, ping := range p.sent {
		if now.Sub(ping.at) > pingExpires {
			delete(p.sent, tx)
		}
	}
	next := tickQuiet
	steps := map[*peerPath]pathStep{}
	var needed []string
	for key, peer := range p.peers {
		relay := false
		if p.carrier != nil && !(peer.state.path == PathDirect && peer.state.settled(now)) {
			late := peer.state.late(now, views[key], p.carrier.Near(peer.peer.ID))
			relay = late && p.carrier.Reaches(peer.peer.ID) && (peer.proxy == nil || peer.proxy.works(now))
			if peer.state.needsMesh(now, late) {
				needed = append(needed, peer.peer.ID)
			}
		}
		beyond := p.seen.isBeyond(peer.peer, peer.state.path, peer.state.endpoint)
		steps[peer] = peer.state.tick(now, views[key], relay, beyond)
		if !peer.state.settled(now) {
			next = tickBusy
		}
		if x := peer.proxy; x != nil && peer.state.path == PathDirect && !views[key].carried() && x.unused(now) {
			peer.proxy = nil
			p.wg.Go(func() { _ = x.close() }) // its goroutines may wait for p.mu
		}
	}
	p.mu.Unlock()
	for _, id := range needed {
		p.carrier.Need(id)
	}
	if forgot {
		p.changed()
	}
	if moved {
		p.NetworkChanged()
	}
	for peer, step := range steps {
		p.do(ctx, peer, step)
	}
	return next
}

// follow makes the peers those of the device's configuration. The caller holds p.mu.
func (p *Paths) follow(config Config, now time.Time) {
	if p.socket == nil && config.Port != 0 && !p.closed {
		socket, err := openProbeSocket(config.Port, p.hear)
		if err != nil && !p.blind {
			p.log.Warn("no direct paths can be found: packets for other nodes go through the mesh", "error", err)
		}
		p.blind = err != nil
		p.socket = socket
	}
	wanted := map[wgtypes.Key]bool{}
	for _, c := range config.Peers {
		wanted[c.PublicKey] = true
		peer := p.peers[c.PublicKey]
		if peer == nil || p.private != config.PrivateKey || peer.peer.ID != c.ID {
			keys, err := newProbeKeys(config.PrivateKey, c.PublicKey)
			if err != nil {
				continue // WireGuard will not shake hands with such a key either
			}
			if peer != nil {
				p.forget(peer)
			}
			peer = &peerPath{keys: keys, state: newPathState(now)}
			p.peers[c.PublicKey], p.byID[keys.theirs] = peer, peer
		}
		peer.peer = c
		peer.state.offer(c.Candidates, now)
	}
	p.private = config.PrivateKey
	for key, peer := range p.peers {
		if !wanted[key] {
			p.forget(peer)
		}
	}
}

// forget drops a peer. The caller holds p.mu.
func (p *Paths) forget(peer *peerPath) {
	delete(p.peers, peer.peer.PublicKey)
	delete(p.byID, peer.keys.theirs)
	delete(p.seen.by, peer.peer.PublicKey)
	if x := peer.proxy; x != nil {
		p.wg.Go(func() { _ = x.close() }) // its goroutines may wait for p.mu
	}
}

// do carries out what a state asks for.
func (p *Paths) do(ctx context.Context, peer *peerPath, step pathStep) {
	for _, to := range step.ping {
		p.ping(peer, to, 0)
	}
	p.mu.Lock()
	who, path, at, bound := peer.peer, peer.state.path, peer.state.endpoint, peer.state.size.bound
	p.mu.Unlock()
	for _, size := range step.sizes {
		p.ping(peer, at, size)
	}
	if step.limit {
		if err := p.vpn.limit(who, bound); err != nil {
			p.log.Warn("packets to a peer may be lost for their size", "peer", who.ID, "error", err)
		}
	}
	if step.tell {
		if x := p.proxyFor(who.ID); x != nil {
			x.enqueue(frame(frameRound, nil))
		}
	}
	if step.anew {
		if x := p.proxyFor(who.ID); x != nil {
			p.log.Debug("a peer does not answer handshakes: asking it to forget those before", "peer", who.ID)
			x.enqueue(frame(frameAnew, nil))
		}
	}
	endpoint := step.endpoint
	if step.relay {
		if x := p.proxyFor(who.ID); x != nil {
			endpoint = x.endpoint()
		}
	}
	if endpoint.IsValid() {
		grace, err := p.vpn.direct(ctx, who, endpoint)
		if err != nil {
			p.log.Debug("change a peer's endpoint", "peer", who.ID, "error", err)
		}
		if grace > 0 {
			time.AfterFunc(grace, func() { p.insist(who, endpoint) })
		}
	}
	if step.wake {
		knock(ctx, who.Address)
	}
	if step.changed {
		p.log.Info("path to a peer", "peer", who.ID, "route", string(path), "endpoint", at.String(), "mtu", bound)
		p.changed()
	}
}

func (p *Paths) insist(who Peer, to netip.AddrPort) {
	p.mu.Lock()
	closed := p.closed
	p.mu.Unlock()
	if closed {
		return
	}
	if err := p.vpn.insist(context.Background(), who, to); err != nil {
		p.log.Debug("insist on a handshake", "peer", who.ID, "error", err)
	}
}

// find returns a peer by its ID, or nil. The caller holds p.mu.
func (p *Paths) find(id string) *peerPath {
	for _, peer := range p.peers {
		if peer.peer.ID == id {
			return peer
		}
	}
	return nil
}

func (p *Paths) ping(peer *peerPath, to netip.AddrPort, size int) {
	var tx [8]byte
	rand.Read(tx[:])
	b := probe{kind: ping, tx: binary.BigEndian.Uint64(tx[:])}
	p.mu.Lock()
	socket := p.socket
	p.sent[b.tx] = sentPing{to: to, size: size, peer: peer.peer.PublicKey, at: time.Now()}
	p.mu.Unlock()
	if socket != nil {
		socket.send(to, padded(peer.keys.encode(b), size))
	}
}

// hear takes a datagram that may be a probe, from anybody.
func (p *Paths) hear(from netip.AddrPort, raw []byte) {
	raw = raw[:min(len(raw), probeSize)]
	said, err := decodeProbe(raw)
	if err != nil {
		return
	}
	p.mu.Lock()
	peer := p.byID[said.id]
	if peer == nil || p.closed || !peer.keys.verify(raw) {
		p.mu.Unlock()
		return
	}
	socket, now := p.socket, time.Now()
	var step pathStep
	news := false
	switch said.kind {
	case ping:
		step = peer.state.heard(from, now)
	case pong:
		sent, ours := p.sent[said.tx]
		if !ours || sent.peer != peer.peer.PublicKey || sent.to != from {
			p.mu.Unlock()
			return
		}
		delete(p.sent, said.tx)
		step = peer.state.answered(from, now)
		if from == peer.state.endpoint {
			peer.state.size.answered(sent.size)
		}
		news = p.seen.note(peer.peer.PublicKey, said.observed, now)
	}
	p.mu.Unlock()
	if said.kind == ping && socket != nil {
		socket.send(from, peer.keys.encode(probe{kind: pong, tx: said.tx, observed: from}))
	}
	p.do(context.Background(), peer, step)
	if news {
		p.changed()
	}
}
