package discovery

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/sec"
	"github.com/multiformats/go-multiaddr"

	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/address"
)

const (
	// Redialling backs off from minRedialBackoff to maxRedialBackoff, with jitter over the
	// upper half, so that a site that comes back does not dial in step.
	minRedialBackoff = 500 * time.Millisecond
	maxRedialBackoff = 30 * time.Second

	// A peer that has been away for tcpProbeThreshold is looked for by TCP first. That costs some hundred bytes for each address
	// where nobody is; QUIC costs 13 kB. Each tcpProbeThreshold the peer is dialled by QUIC all the same, for a firewall may
	// drop TCP.
	tcpProbeThreshold = 5 * time.Minute

	// tiebreakDelay is how much later the end with the greater ID dials: where both find
	// each other at one instant, one connection is made and not two.
	tiebreakDelay = 400 * time.Millisecond

	// targetTTL is how long somebody is dialled who was only ever sighted.
	targetTTL = 10 * time.Minute

	// rediscoveryDelay is how soon a peer is dialled again because it was sighted.
	rediscoveryDelay = 5 * time.Second

	// minDirectBackoff and maxDirectBackoff are how often a peer that is connected through
	// others is dialled directly.
	minDirectBackoff = 30 * time.Second
	maxDirectBackoff = 15 * time.Minute

	// Every second attempt asks some of those that are connected to relay.
	relayAttemptPeriod = 2
	maxRelaysPerDial   = 8

	maxDials             = 16                 // at a time for each class (see step), fewer if slow (see dialWindow)
	maxTargets           = 4 * p2p.MaxMembers // against a flood of sightings
	dialTimeout          = p2p.DialTimeout    // for one attempt
	dialerResyncInterval = 5 * time.Second    // between looks at who is wanted
)

// dialHost is the part of [p2p.Host] and its [p2p.Paths] that a dialer uses.
type dialHost interface {
	ID() peer.ID
	Connect(ctx context.Context, info peer.AddrInfo) error
	Changed() <-chan struct{}
	IsConnected(p peer.ID) bool
	IsRelayed(p peer.ID) bool
	RelaysFor(p peer.ID, turn, most int) []multiaddr.Multiaddr
	Probe(ctx context.Context, addr multiaddr.Multiaddr) (peer.AddrInfo, error)
	ProbeTCP(ctx context.Context, addrs []multiaddr.Multiaddr) bool
	AddBootstrapPeer(p peer.ID)
}

// dialer keeps the host connected to its targets: peers that are wanted, for
// ever; bootstrap addresses, for ever; peers that were sighted, for a while.
type dialer struct {
	host     dialHost
	log      *slog.Logger
	wanted   func() (members, others []peer.AddrInfo) // nil: nobody
	topology func() *p2p.Topology                     // whoever is far is dialled only when asked for

	mu          sync.Mutex
	targets     map[string]*dialTarget
	window      dialWindow
	lastHubSeen time.Time // connected, last
	wake        chan struct{}
	wg          sync.WaitGroup
}

// dialTarget is a peer, or a bootstrap address at which somebody may be.
type dialTarget struct {
	id        peer.ID               // of a bootstrap address: who was there last, or ""
	addrs     []multiaddr.Multiaddr // where it is said to be, the newest last
	lastAddrs []multiaddr.Multiaddr // where it was connected last: whatever is said, it is looked for there, too
	bootstrap multiaddr.Multiaddr

	persistent     bool
	priority       bool      // a member, or where the configuration says: dialled whoever else was heard of
	requestedUntil time.Time // until when a connection is, though it is far
	lastSeen       time.Time // last
	offlineSince   time.Time // since when it is not connected
	lastDial       time.Time // last, and not only knocked for
	// idMismatch: somebody else was where it should be, and would answer a knock. The machine was installed anew, or another
	// one has the address by now.
	idMismatch    bool
	attempts      int
	lastAttempt   time.Time // last
	nextAttempt   time.Time
	dialling      bool
	wasConnected  bool
	directBackoff time.Duration // between dials of a peer that others relay; 0: they do not
}

func newDialer(host dialHost, log *slog.Logger) *dialer {
	return &dialer{
		host: host, log: log, topology: func() *p2p.Topology { return nil }, targets: map[string]*dialTarget{},
		wake: make(chan struct{}, 1),
	}
}

// addBootstrap adds an address to try for ever.
func (d *dialer) addBootstrap(addr multiaddr.Multiaddr) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.targets["addr "+addr.String()] = &dialTarget{bootstrap: addr, persistent: true, priority: true, offlineSince: time.Now()}
	d.trigger()
}

// addHint adds where a peer may be, and keeps the pace at which it is dialled.
func (d *dialer) addHint(info peer.AddrInfo) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.hintLocked(info, time.Now()) != nil {
		d.trigger()
	}
}

// onDiscovered adds where a peer is known to be up, so it is dialled at once.
func (d *dialer) onDiscovered(info peer.AddrInfo) {
	d.mu.Lock()
	defer d.mu.Unlock()
	t := d.hintLocked(info, time.Now())
	if t == nil {
		return
	}
	// Not each time: it may announce itself and yet refuse us.
	if t.attempts > 0 && time.Since(t.lastAttempt) >= rediscoveryDelay {
		t.attempts, t.nextAttempt = 0, time.Time{}
	}
	d.trigger()
}

// connRequestTTL is for how long a peer that is far is dialled, and its connection kept, after somebody asked for it.
const connRequestTTL = time.Minute

// hubLossTimeout is how long no hub has to be connected until a node dials everybody, as in a small site: the hubs may be
// off for good, or behind one of those who are far.
const hubLossTimeout = 15 * time.Second

// requestConn dials a peer that is far.
func (d *dialer) requestConn(p peer.ID) {
	now := time.Now()
	d.mu.Lock()
	defer d.mu.Unlock()
	t := d.targetLocked(peer.AddrInfo{ID: p}, now)
	if t == nil {
		return
	}
	if now.After(t.requestedUntil) { // the other end does not know, so nobody yields
		t.attempts, t.nextAttempt, t.offlineSince = 0, time.Time{}, now
		d.trigger()
	}
	t.requestedUntil = now.Add(connRequestTTL)
}

// isRequested tells whether somebody asked for a connection to a peer lately.
func (d *dialer) isRequested(p peer.ID) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	t := d.targets["peer "+string(p)]
	return t != nil && time.Now().Before(t.requestedUntil)
}

// hintLocked is targetLocked for what anybody may say. Members have their place however much that is.
func (d *dialer) hintLocked(info peer.AddrInfo, now time.Time) *dialTarget {
	if d.targets["peer "+string(info.ID)] == nil && len(d.targets) >= maxTargets {
		return nil
	}
	return d.targetLocked(info, now)
}

func (d *dialer) targetLocked(info peer.AddrInfo, now time.Time) *dialTarget {
	if info.ID == d.host.ID() || info.ID == "" {
		return nil
	}
	key := "peer " + string(info.ID)
	t, ok := d.targets[key]
	if !ok {
		t = &dialTarget{id: info.ID, offlineSince: now}
		if cmp.Compare(d.host.ID(), info.ID) > 0 {
			t.nextAttempt = now.Add(dialJitter(tiebreakDelay))
		}
		d.targets[key] = t
	}
	t.lastSeen = now
	for _, addr := range info.Addrs {
		t.idMismatch = t.idMismatch && slices.ContainsFunc(t.addrs, addr.Equal)
		t.addrs = slices.DeleteFunc(t.addrs, addr.Equal)
		t.addrs = append(t.addrs, addr)
	}
	// The newest are last; the oldest go.
	t.addrs = t.addrs[max(0, len(t.addrs)-maxBookAddrs):]
	return t
}

// resetBackoff dials at once whoever was dialled in vain.
func (d *dialer) resetBackoff() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, t := range d.targets {
		if t.attempts > 0 { // who was lost just now is left to yield
			t.attempts, t.nextAttempt, t.lastDial = 0, time.Time{}, time.Time{}
		}
	}
	d.trigger()
}

// trigger makes run look again.
func (d *dialer) trigger() {
	select {
	case d.wake <- struct{}{}:
	default:
	}
}

// run dials until ctx ends.
func (d *dialer) run(ctx context.Context) {
	defer d.wg.Wait()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		changed := d.host.Changed()
		timer.Reset(d.step(ctx, time.Now()))
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-d.wake:
		case <-timer.C:
		}
	}
}

// step starts the dials that are due and returns how long nothing more will be.
func (d *dialer) step(ctx context.Context, now time.Time) time.Duration {
	d.refreshWanted(now)
	topology := d.topology()
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.lastHubSeen.IsZero() || slices.ContainsFunc(topology.Hubs(), d.host.IsConnected) {
		d.lastHubSeen = now
	}
	skipIndirect := now.Sub(d.lastHubSeen) < hubLossTimeout // whoever is far
	sleep, reconnected := dialerResyncInterval, false
	// Members that are preferred have dials of their own, and so have hubs among them. Otherwise somebody with the token
	// could enrol hundreds of members that are nowhere, and keep all dials busy.
	type class struct{ first, hub bool }
	classOf := func(t *dialTarget) class { return class{t.priority, slices.Contains(topology.Hubs(), t.id)} }
	dials := map[class]int{}
	for _, t := range d.targets {
		if t.dialling {
			dials[classOf(t)]++
		}
	}
	for key, t := range d.targets {
		relayed := t.id != "" && d.host.IsRelayed(t.id)
		switch {
		case t.dialling:
			continue
		case relayed:
			if t.directBackoff == 0 {
				t.directBackoff, t.nextAttempt = minDirectBackoff, now.Add(dialJitter(minDirectBackoff))
			}
			reconnected = reconnected || !t.wasConnected
			t.attempts, t.wasConnected, t.lastSeen, t.offlineSince = 0, true, now, now
		case t.id != "" && d.host.IsConnected(t.id):
			reconnected = reconnected || !t.wasConnected
			t.directBackoff = 0
			t.attempts, t.nextAttempt, t.wasConnected, t.lastSeen, t.offlineSince = 0, time.Time{}, true, now, now
			continue
		case !t.persistent && now.Sub(t.lastSeen) > targetTTL:
			delete(d.targets, key)
			continue
		case skipIndirect && topology.IsIndirect(t.id) && now.After(t.requestedUntil):
			t.attempts, t.wasConnected, t.offlineSince = 0, false, now // when it is wanted, it is not one that was away for long
			continue
		}
		if t.wasConnected && !relayed { // just lost
			t.wasConnected, t.directBackoff = false, 0
			if cmp.Compare(d.host.ID(), t.id) > 0 {
				t.nextAttempt = now.Add(dialJitter(tiebreakDelay))
			}
		}
		if wait := t.nextAttempt.Sub(now); wait > 0 {
			sleep = min(sleep, wait)
			continue
		}
		if dials[classOf(t)] >= d.window.limit() {
			continue // the end of one of them pokes
		}
		dials[classOf(t)]++
		t.dialling, t.lastAttempt = true, now
		attempt := *t
		attempt.addrs = slices.Clone(t.addrs) // sightings change it in place
		d.wg.Go(func() { d.dial(ctx, t, attempt) })
	}
	if reconnected { // others may have been behind the same line
		for _, t := range d.targets {
			t.lastDial = time.Time{}
		}
	}
	return sleep
}

// refreshWanted makes a target of whoever is wanted, and leaves the others to be
// forgotten in time.
func (d *dialer) refreshWanted(now time.Time) {
	if d.wanted == nil {
		return
	}
	members, others := d.wanted() // not under the lock: it is somebody else's code
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, t := range d.targets {
		t.persistent, t.priority = t.bootstrap != nil, t.bootstrap != nil
	}
	for i, info := range slices.Concat(members, others) {
		t := d.targets["peer "+string(info.ID)]
		if t == nil {
			t = d.targetLocked(peer.AddrInfo{ID: info.ID}, now)
		}
		if t != nil {
			t.lastAddrs, t.persistent, t.priority = info.Addrs, true, i < len(members)
		}
	}
}

// dial makes one attempt. attempt is what t was when it started.
func (d *dialer) dial(ctx context.Context, t *dialTarget, attempt dialTarget) {
	dialCtx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	info := peer.AddrInfo{ID: attempt.id, Addrs: attempt.dialAddrs()}
	longOffline := attempt.directBackoff == 0 && time.Since(attempt.offlineSince) > tcpProbeThreshold
	probeFirst := longOffline && time.Since(attempt.lastDial) < tcpProbeThreshold
	if probeFirst && (attempt.idMismatch || !d.host.ProbeTCP(dialCtx, attempt.dialAddrs())) {
		d.mu.Lock()
		defer d.mu.Unlock()
		t.dialling, t.nextAttempt = false, time.Now().Add(dialJitter(maxRedialBackoff))
		d.trigger()
		return
	}
	var err error
	if attempt.bootstrap != nil {
		info, err = d.host.Probe(dialCtx, attempt.bootstrap)
	}
	self := err == nil && info.ID == d.host.ID()
	if attempt.bootstrap != nil && err == nil && !self {
		d.host.AddBootstrapPeer(info.ID)
	}
	// Nobody may know where a member is, and yet be connected to it.
	relaysDue := attempt.attempts%relayAttemptPeriod == 1 || len(info.Addrs) == 0 || longOffline
	if relaysDue && attempt.bootstrap == nil && attempt.directBackoff == 0 {
		info.Addrs = append(info.Addrs, d.host.RelaysFor(info.ID, attempt.attempts/relayAttemptPeriod, maxRelaysPerDial)...)
	}
	if attempt.directBackoff > 0 {
		dialCtx = network.WithForceDirectDial(dialCtx, "a relayed connection is to be replaced")
	}
	start, connected := time.Now(), false
	if err == nil && !self {
		err = d.host.Connect(dialCtx, info)
		connected = err == nil
	}
	if err != nil && ctx.Err() == nil {
		d.log.Debug("dial", "peer", info.ID.String(), "attempt", attempt.attempts+1, "error", err)
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	t.dialling, t.lastDial, t.idMismatch = false, time.Now(), errors.As(err, new(sec.ErrPeerIDMismatch))
	if connected {
		d.window.observe(time.Since(start), t.lastDial)
	}
	if attempt.bootstrap != nil && info.ID != "" {
		t.id = info.ID
		if _, configured := peer.SplitAddr(attempt.bootstrap); configured == "" {
			t.offlineSince = time.Now() // it answers, whatever it thinks of this node
		}
	}
	t.nextAttempt = time.Now().Add(dialJitter(min(maxRedialBackoff, minRedialBackoff<<min(t.attempts, 16))))
	if self {
		t.nextAttempt = time.Now().Add(maxRedialBackoff)
	}
	t.attempts++
	if t.directBackoff > 0 {
		t.nextAttempt = time.Now().Add(dialJitter(t.directBackoff))
		t.directBackoff = min(2*t.directBackoff, maxDirectBackoff)
	}
	d.trigger()
}

// dialAddrs are where it may be, whoever is there.
func (t *dialTarget) dialAddrs() []multiaddr.Multiaddr {
	if t.bootstrap != nil {
		return address.DialForms(t.bootstrap)
	}
	all := slices.Clone(t.lastAddrs)
	for _, addr := range t.addrs {
		if !slices.ContainsFunc(all, addr.Equal) {
			all = append(all, addr)
		}
	}
	return all
}

// dialJitter draws from the upper half of d.
func dialJitter(d time.Duration) time.Duration {
	return d/2 + rand.N(d/2+1)
}
