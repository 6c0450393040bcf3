package discovery

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/sec"
	"github.com/libp2p/go-libp2p/p2p/net/swarm"
	"github.com/multiformats/go-multiaddr"
	"golang.org/x/time/rate"

	"github.com/muster-edge/muster/internal/backoff"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/address"
)

const (
	// A peer that has been offline for tcpProbeThreshold is probed over TCP before it is dialled. A TCP probe of a dead
	// address costs a few hundred bytes; a QUIC dial costs 13 kB. The peer is still dialled once per tcpProbeThreshold,
	// because a firewall may drop TCP.
	tcpProbeThreshold = 5 * time.Minute

	// targetTTL is how long the dialer keeps trying a discovered peer that is neither a member nor a bootstrap peer.
	targetTTL = 10 * time.Minute

	// rediscoveryDelay is the minimum time since the last attempt before rediscovery triggers a dial.
	rediscoveryDelay = 5 * time.Second

	// Every second attempt also tries connected peers as relays: all of them among a few nodes, and one in a crowd.
	relayAttemptPeriod = 2
	maxRelaysPerDial   = p2p.MaxFullMeshSize

	// All dials outside the topology share one budget, whatever asks for them. Slow peers cause such requests, and
	// unlimited handshakes would make them slower.
	spareDialInterval = 2 * time.Second
	spareDialBurst    = 8

	maxDials             = 16                 // concurrent, per class (see step); fewer if slow (see dialWindow)
	maxTargets           = 4 * p2p.MaxMembers // bounds a flood of announcements
	dialTimeout          = p2p.DialTimeout    // per attempt
	dialerResyncInterval = 5 * time.Second    // between refreshes of the wanted peers
)

var (
	redialBackoff     = backoff.Policy{Min: 500 * time.Millisecond, Max: 30 * time.Second}
	directDialBackoff = backoff.Policy{Min: 30 * time.Second, Max: 15 * time.Minute} // while a peer is relayed
)

// dialHost is the part of [p2p.Host] and its [p2p.Paths] that a dialer uses.
type dialHost interface {
	ID() peer.ID
	Connect(ctx context.Context, info peer.AddrInfo) error
	Changed() <-chan struct{}
	IsConnected(p peer.ID) bool
	IsRelayed(p peer.ID) bool
	RelaysFor(p peer.ID, hubs []peer.ID, round, limit int) []multiaddr.Multiaddr
	Probe(ctx context.Context, addr multiaddr.Multiaddr) (peer.AddrInfo, error)
	ProbeTCP(ctx context.Context, addrs []multiaddr.Multiaddr) bool
	AddBootstrapPeer(p peer.ID)
}

// dialer keeps the host connected to its targets. It dials wanted peers and bootstrap addresses indefinitely, and
// discovered peers for targetTTL, as far as its dialPlan allows.
type dialer struct {
	host     dialHost
	log      *slog.Logger
	wanted   func() (members, others []peer.AddrInfo) // may be nil
	topology func() *p2p.Topology                     // indirect peers are dialled only on request
	rank     func() Rank                              // of this node
	// published returns the addresses that a member has published, for one that was never connected.
	published func(peer.ID) []multiaddr.Multiaddr

	mu      sync.Mutex
	targets map[string]*dialTarget
	window  dialWindow
	budget  *rate.Limiter // for dialSpare
	plan    dialPlan      // of the last step

	firstDiscovery, lastDiscovery time.Time // of a new peer
	crowdReported                 bool      // a peer has announced a crowd
	hubsLostAt                    time.Time // zero while a hub is connected
	substitutesUntil              time.Time // gossip has found the hubs silent, although they may seem connected

	lastRank    Rank          // of this node, at the last step
	rankChanged chan struct{} // signals a change of lastRank

	wake chan struct{}
	wg   sync.WaitGroup
}

// dialTarget is a peer or a bootstrap address.
type dialTarget struct {
	id        peer.ID               // for a bootstrap address, the peer last found there, or ""
	addrs     []multiaddr.Multiaddr // advertised addresses, newest last
	lastAddrs []multiaddr.Multiaddr // addresses from the last connection; always tried
	bootstrap multiaddr.Multiaddr
	rank      Rank
	ownRank   bool // rank comes from the peer itself

	mode        dialMode           // at the last step
	connected   bool               // at the last step
	unreachable bool               // the last dial failed
	cancel      context.CancelFunc // of the dial in progress; nil if there is none

	persistent     bool
	priority       bool      // a member or bootstrap address, which discovered peers cannot starve
	requestedUntil time.Time // dial until then even if the peer is indirect
	urgentUntil    time.Time // the same, but regardless of the budget
	lastSeen       time.Time
	offlineSince   time.Time
	lastDial       time.Time // last full dial, as opposed to a TCP probe
	// idMismatch is set if another peer answered at the address, so a TCP probe would succeed misleadingly. The machine
	// was reinstalled, or the address was reassigned.
	idMismatch    bool
	attempts      int
	lastAttempt   time.Time
	nextAttempt   time.Time
	directBackoff time.Duration // between direct dials of a relayed peer; 0 if not relayed
}

func newDialer(host dialHost, log *slog.Logger) *dialer {
	return &dialer{
		host: host, log: log, topology: func() *p2p.Topology { return nil }, targets: map[string]*dialTarget{},
		rank: func() Rank { return RankAuto }, published: func(peer.ID) []multiaddr.Multiaddr { return nil },
		budget: rate.NewLimiter(rate.Every(spareDialInterval), spareDialBurst), wake: make(chan struct{}, 1),
		rankChanged: make(chan struct{}, 1),
	}
}

// addBootstrap adds an address to dial indefinitely.
func (d *dialer) addBootstrap(addr multiaddr.Multiaddr) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.targets["addr "+addr.String()] = &dialTarget{bootstrap: addr, persistent: true, priority: true, offlineSince: time.Now()}
	d.trigger()
}

// addHint adds possible addresses of a peer without resetting its backoff.
func (d *dialer) addHint(hint peerHint) {
	d.mu.Lock()
	defer d.mu.Unlock()
	t := d.hintLocked(hint.AddrInfo, time.Now())
	if t == nil {
		return
	}
	if !t.ownRank && hint.rank != RankAuto { // the source may not know the rank
		t.rank = hint.rank
	}
	d.trigger()
}

// onDiscovered adds what a peer has announced about itself. The peer is up, so its backoff is reset.
func (d *dialer) onDiscovered(hint peerHint) {
	now := time.Now()
	d.mu.Lock()
	defer d.mu.Unlock()
	t := d.hintLocked(hint.AddrInfo, now)
	if t == nil {
		return
	}
	t.rank, t.ownRank, d.crowdReported = hint.rank, true, d.crowdReported || hint.crowded
	// Rate-limited, because the peer may announce itself and still refuse us.
	if t.attempts > 0 && now.Sub(t.lastAttempt) >= rediscoveryDelay {
		t.attempts, t.nextAttempt = 0, time.Time{}
		if t.mode == dialBackup {
			t.nextAttempt = now.Add(backupDialDelay)
		}
	}
	d.trigger()
}

// rankOf returns a peer's rank, or RankAuto if it is unknown.
func (d *dialer) rankOf(p peer.ID) Rank {
	d.mu.Lock()
	defer d.mu.Unlock()
	if t := d.targets["peer "+string(p)]; t != nil {
		return t.rank
	}
	return RankAuto
}

// currentPlan returns the plan of the last step.
func (d *dialer) currentPlan() dialPlan {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.plan
}

// connRequestTTL is how long an indirect peer is dialled, and its connection kept, after a request.
const connRequestTTL = time.Minute

// requestConn dials an indirect peer. An urgent request is exempt from the budget.
func (d *dialer) requestConn(p peer.ID, urgent bool) {
	now := time.Now()
	d.mu.Lock()
	defer d.mu.Unlock()
	t := d.targetLocked(peer.AddrInfo{ID: p}, now)
	if t == nil {
		return
	}
	if now.After(t.requestedUntil) || (urgent && now.After(t.urgentUntil)) { // the peer is not dialling us, so no delay
		t.attempts, t.nextAttempt, t.offlineSince = 0, time.Time{}, now
		d.trigger()
	}
	if t.requestedUntil = now.Add(connRequestTTL); urgent {
		t.urgentUntil = t.requestedUntil
	}
}

// requestSubstitutes dials the substitutes for the hubs.
func (d *dialer) requestSubstitutes() {
	now := time.Now()
	d.mu.Lock()
	defer d.mu.Unlock()
	if now.After(d.substitutesUntil) {
		d.trigger()
	}
	d.substitutesUntil = now.Add(connRequestTTL)
}

// isRequested reports whether a connection to p was requested within connRequestTTL.
func (d *dialer) isRequested(p peer.ID) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	t := d.targets["peer "+string(p)]
	return t != nil && time.Now().Before(t.requestedUntil)
}

// hintLocked is targetLocked for untrusted input: it enforces maxTargets. Members are added regardless of that limit.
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
		d.targets[key] = t
		if d.lastDiscovery = now; d.firstDiscovery.IsZero() {
			d.firstDiscovery = now
		}
	}
	t.lastSeen = now
	for _, addr := range info.Addrs {
		t.idMismatch = t.idMismatch && slices.ContainsFunc(t.addrs, addr.Equal)
		t.addrs = slices.DeleteFunc(t.addrs, addr.Equal)
		t.addrs = append(t.addrs, addr)
	}
	// Drop the oldest addresses.
	t.addrs = t.addrs[max(0, len(t.addrs)-maxBookAddrs):]
	return t
}

// resetBackoff immediately redials the targets whose dials have failed.
func (d *dialer) resetBackoff() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, t := range d.targets {
		if t.attempts > 0 { // a peer that was just lost keeps its delay
			t.attempts, t.nextAttempt, t.lastDial = 0, time.Time{}, time.Time{}
		}
	}
	d.trigger()
}

// trigger wakes up run.
func (d *dialer) trigger() {
	select {
	case d.wake <- struct{}{}:
	default:
	}
}

// run dials until ctx is done.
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

// step starts the dials that are due and returns the time until the next step.
func (d *dialer) step(ctx context.Context, now time.Time) time.Duration {
	d.refreshWanted(now)
	topology, rank := d.topology(), d.rank()
	d.mu.Lock()
	defer d.mu.Unlock()
	if rank != d.lastRank {
		d.lastRank = rank
		select {
		case d.rankChanged <- struct{}{}:
		default: // already signalled
		}
	}
	d.observeLocked(now)
	d.plan = d.planLocked(now, topology, rank)
	sleep, self := d.plan.validFor, d.host.ID()
	// Priority targets have their own dial window, and so do the hubs among them. Otherwise an attacker with the token
	// could enrol hundreds of nonexistent members and occupy every dial.
	type class struct{ first, hub bool }
	classOf := func(t *dialTarget) class { return class{t.priority, slices.Contains(topology.Hubs(), t.id)} }
	dials := map[class]int{}
	for _, t := range d.targets {
		if t.cancel != nil {
			dials[classOf(t)]++
		}
	}
	for _, t := range d.targets {
		relayed := t.directBackoff > 0
		if t.cancel != nil || (t.connected && !relayed) {
			continue
		}
		if !relayed && !t.schedule(&d.plan, self, now) {
			continue
		}
		if wait := t.nextAttempt.Sub(now); wait > 0 {
			sleep = min(sleep, wait)
			continue
		}
		if dials[classOf(t)] >= d.window.limit() {
			continue // a finishing dial calls trigger
		}
		if t.mode == dialSpare && !d.budget.AllowN(now, 1) {
			sleep = min(sleep, spareDialInterval)
			continue
		}
		dials[classOf(t)]++
		dialCtx, cancel := context.WithTimeout(ctx, dialTimeout)
		t.cancel, t.lastAttempt = cancel, now
		attempt := *t
		attempt.addrs = slices.Clone(t.addrs) // targetLocked modifies it in place
		d.wg.Go(func() {
			defer cancel()
			d.dial(dialCtx, t, attempt)
		})
	}
	return sleep
}

// observeLocked updates each target from the host's connections, and removes the expired ones.
func (d *dialer) observeLocked(now time.Time) {
	reconnected := false
	for key, t := range d.targets {
		wasConnected := t.connected
		t.connected = t.id != "" && d.host.IsConnected(t.id)
		switch {
		case t.connected:
			reconnected = reconnected || !wasConnected
			t.onConnected(d.host.IsRelayed(t.id), now)
		case wasConnected:
			t.directBackoff, t.attempts, t.nextAttempt = 0, 0, time.Time{}
		case t.cancel == nil && !t.persistent && now.Sub(t.lastSeen) > targetTTL:
			delete(d.targets, key)
		}
	}
	if reconnected { // other peers may be behind the same restored link
		for _, t := range d.targets {
			t.lastDial = time.Time{}
		}
	}
}

// onConnected updates a target that is connected.
func (t *dialTarget) onConnected(relayed bool, now time.Time) {
	if t.mode == dialBackup && t.cancel != nil {
		t.cancel() // the other end was faster
	}
	t.mode, t.unreachable, t.attempts, t.lastSeen, t.offlineSince = dialNever, false, 0, now, now
	switch {
	case !relayed:
		t.directBackoff = 0
	case t.directBackoff == 0:
		t.directBackoff, t.nextAttempt = directDialBackoff.Min, now.Add(backoff.Jitter(directDialBackoff.Min))
	}
}

// schedule applies the plan to a target that is not connected, and reports whether it is to be dialled.
func (t *dialTarget) schedule(plan *dialPlan, self peer.ID, now time.Time) bool {
	before := t.mode
	if t.mode = plan.mode(self, t, now); t.mode == dialNever {
		t.attempts, t.offlineSince = 0, now // do not treat it as long offline when it is requested
		return false
	}
	if t.mode != before && t.attempts == 0 {
		t.nextAttempt = now.Add(plan.delay(self, t))
	}
	return true
}

// refreshWanted makes the wanted peers persistent targets, and lets the others expire.
func (d *dialer) refreshWanted(now time.Time) {
	if d.wanted == nil {
		return
	}
	members, others := d.wanted() // a callback, so call it without the lock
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

// dial makes one attempt. attempt is a snapshot of t.
func (d *dialer) dial(ctx context.Context, t *dialTarget, attempt dialTarget) {
	if attempt.priority && attempt.bootstrap == nil && len(attempt.lastAddrs) == 0 {
		attempt.lastAddrs = d.published(attempt.id)
	}
	info := peer.AddrInfo{ID: attempt.id, Addrs: attempt.dialAddrs()}
	longOffline := attempt.directBackoff == 0 && time.Since(attempt.offlineSince) > tcpProbeThreshold
	probeFirst := longOffline && time.Since(attempt.lastDial) < tcpProbeThreshold
	if probeFirst && (attempt.idMismatch || !d.host.ProbeTCP(ctx, attempt.dialAddrs())) {
		d.mu.Lock()
		defer d.mu.Unlock()
		t.cancel, t.nextAttempt = nil, time.Now().Add(backoff.Jitter(redialBackoff.Max))
		d.trigger()
		return
	}
	var err error
	if attempt.bootstrap != nil {
		info, err = d.host.Probe(ctx, attempt.bootstrap)
	}
	self := err == nil && info.ID == d.host.ID()
	if attempt.bootstrap != nil && err == nil && !self {
		d.host.AddBootstrapPeer(info.ID)
	}
	// Try relays even if the peer has no known address: a relay may be connected to it.
	relaysDue := attempt.attempts%relayAttemptPeriod == 1 || len(info.Addrs) == 0 || longOffline
	if relaysDue && attempt.bootstrap == nil && attempt.directBackoff == 0 {
		info.Addrs = append(info.Addrs, d.relaysFor(info.ID, attempt.attempts/relayAttemptPeriod)...)
	}
	if attempt.directBackoff > 0 {
		ctx = network.WithForceDirectDial(ctx, "upgrade relayed connection")
	}
	start, connected := time.Now(), false
	if err == nil && !self {
		err = d.host.Connect(ctx, info)
		connected = err == nil
	}
	if err != nil && !errors.Is(ctx.Err(), context.Canceled) {
		d.log.Debug("dial", "peer", info.ID.String(), "attempt", attempt.attempts+1, "error", err)
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	t.cancel, t.lastDial, t.idMismatch = nil, time.Now(), errors.As(err, new(sec.ErrPeerIDMismatch))
	d.hintMovedMembersLocked(err)
	responded := connected || errors.Is(err, p2p.ErrSlowPeer)
	t.unreachable = !responded && !t.connected
	if responded {
		d.window.observe(time.Since(start), t.lastDial)
	}
	if attempt.bootstrap != nil && info.ID != "" {
		t.id = info.ID
		if _, configured := peer.SplitAddr(attempt.bootstrap); configured == "" {
			t.offlineSince = time.Now() // the address responds, even if it refuses this node
		}
	}
	t.nextAttempt = time.Now().Add(backoff.Jitter(redialBackoff.Delay(t.attempts + 1)))
	if self {
		t.nextAttempt = time.Now().Add(redialBackoff.Max)
	}
	t.attempts++
	if t.directBackoff > 0 {
		t.nextAttempt = time.Now().Add(backoff.Jitter(t.directBackoff))
		t.directBackoff = directDialBackoff.Next(t.directBackoff)
	}
	d.trigger()
}

// relaysFor returns the circuit addresses to try for p in the given round.
func (d *dialer) relaysFor(p peer.ID, round int) []multiaddr.Multiaddr {
	plan, limit := d.currentPlan(), maxRelaysPerDial
	if plan.crowded {
		limit = 1
	}
	return d.host.RelaysFor(p, plan.topology.Hubs(), round, limit)
}

// hintMovedMembersLocked records the new address of each member that answered a dial intended for another peer.
func (d *dialer) hintMovedMembersLocked(err error) {
	var failed *swarm.DialError
	if !errors.As(err, &failed) {
		return
	}
	for _, attempt := range failed.DialErrors {
		var mismatch sec.ErrPeerIDMismatch
		if !errors.As(attempt.Cause, &mismatch) || address.IsCircuit(attempt.Address) {
			continue
		}
		if t := d.targets["peer "+string(mismatch.Actual)]; t != nil && t.persistent {
			d.targetLocked(peer.AddrInfo{ID: mismatch.Actual, Addrs: []multiaddr.Multiaddr{attempt.Address}}, time.Now())
		}
	}
}

// dialAddrs returns all known addresses of the target.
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
