// Package site provides a node's view of its site at one moment: the ledger, every node's facts, and which nodes are
// online.
//
// Each controller receives a [Snapshot]. It is built once per change and is immutable, so controllers need no locks and
// decode no records or facts themselves.
package site

import (
	"cmp"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/membership"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// Snapshot is the site as one of its nodes sees it at one moment.
type Snapshot struct {
	Self  roles.NodeID
	View  decisions.View
	State roles.State // View, decoded for the planners
	// Others are the site's other nodes, including initial members that have not enrolled yet.
	Others []peer.ID
	// Voters are the ledger's voters. They are set only on the coordinator.
	Voters []peer.ID
	// RolloutState holds the site's target image and its restart leases.
	RolloutState rollout.State
	// Configuration is the site-wide configuration record.
	Configuration roles.Configuration
	// Settings are the keys of the configuration that take effect when they are committed.
	Settings roles.Settings
	// OnMesh means that Kubernetes and etcd use the nodes' mesh addresses.
	OnMesh bool
	// LeaderSince is when this node became the coordinator. It is zero on other nodes.
	LeaderSince time.Time

	nodes nodeTable
	// dueSince is the start of [roles.Input.DueFor].
	dueSince time.Time
}

// nodeState is the observed state of a member, or of an initial master that has not enrolled yet.
type nodeState struct {
	facts    Facts
	hasFacts bool
	health   roles.Health // without the durations
	since    time.Time    // when the node last went online or offline
	// poweredOnAt is when the node's facts last ended a shutdown, or zero. They can arrive before gossip sees the node, and
	// the time for which it was shut down must not then count as a failure.
	poweredOnAt time.Time
	// At most one of readySince and unreadySince is set; see [roles.Health.ReadyFor]. generation is the role generation to
	// which they apply.
	readySince, unreadySince time.Time
	generation               int
	// suspected is [membership.Member.Suspected].
	suspected bool
	// When etcd began to report the node dead, and when all other etcd members stopped serving. Zero if that is not the
	// case.
	etcdDeadSince, etcdPeersDownSince time.Time
}

// Facts returns a member's facts, or false if none have been received.
func (s *Snapshot) Facts(id roles.NodeID) (Facts, bool) {
	n, known := s.nodes.all()[id]
	if !known {
		return Facts{}, false
	}
	return n.facts, n.hasFacts
}

// LiveFacts is like Facts, but returns false for a member that is offline.
func (s *Snapshot) LiveFacts(id roles.NodeID) (Facts, bool) {
	n, known := s.nodes.all()[id]
	if !known || !n.health.Alive {
		return Facts{}, false
	}
	return n.facts, n.hasFacts
}

// IsOnline reports whether gossip considers a member alive.
func (s *Snapshot) IsOnline(id roles.NodeID) bool {
	n, known := s.nodes.all()[id]
	return known && n.health.Alive
}

// IsSuspect reports whether a member is offline, or gossip has begun to suspect it. A suspicion precedes the verdict by
// seconds, but is often false.
func (s *Snapshot) IsSuspect(id roles.NodeID) bool {
	return !s.IsOnline(id) || s.nodes.all()[id].suspected
}

// HasKubernetesNode reports whether a node has a role and a name, and has not been removed or revoked. The Node of that
// name is then its own.
func (s *Snapshot) HasKubernetesNode(id roles.NodeID) bool {
	isAssigned := s.State.Roles[id] != roles.None && s.State.Names[id] != ""
	return isAssigned && !roles.HasLeft(s.View, id)
}

// IsFounded reports whether the site has been bootstrapped, that is, whether the ledger has its genesis record.
func (s *Snapshot) IsFounded() bool {
	_, founded := s.View.Get(roles.KeyGenesis)
	return founded
}

// IsSingleNode reports whether this node is the site's only one.
func (s *Snapshot) IsSingleNode() bool { return len(s.Others) == 0 }

// Health returns the members' health for the planners.
func (s *Snapshot) Health(now time.Time) map[roles.NodeID]roles.Health {
	elapsed := func(since time.Time) time.Duration {
		if since.IsZero() {
			return 0
		}
		return now.Sub(since)
	}
	all := make(map[roles.NodeID]roles.Health, len(s.nodes.all()))
	for id, n := range s.nodes.all() {
		h := n.health
		if h.Alive {
			h.AliveFor = now.Sub(n.since)
		} else {
			h.DeadFor = min(now.Sub(n.since), now.Sub(n.poweredOnAt))
		}
		h.EtcdDeadFor, h.EtcdPeersDownFor = elapsed(n.etcdDeadSince), elapsed(n.etcdPeersDownSince)
		h.ReadyFor, h.UnreadyFor = elapsed(n.readySince), elapsed(n.unreadySince)
		all[id] = h
	}
	return all
}

// IsMaster reports whether this node has a master's role.
func (s *Snapshot) IsMaster() bool { return s.State.Roles[s.Self].IsMaster() }

// IsCoordinator reports whether this node is the coordinator.
func (s *Snapshot) IsCoordinator() bool { return !s.LeaderSince.IsZero() }

// Input returns the planners' input on the coordinator. The observation period starts with its leadership.
func (s *Snapshot) Input(now time.Time) roles.Input { return s.InputSince(s.LeaderSince, now) }

// InputSince returns the planners' input with an observation period that begins at start. Any node uses it to explain
// what the site is waiting for.
func (s *Snapshot) InputSince(start, now time.Time) roles.Input {
	observedFor := now.Sub(start)
	return roles.Input{
		State: s.State, Health: s.Health(now), ObservedFor: observedFor, Self: s.Self,
		DueFor: min(now.Sub(s.dueSince), observedFor),
	}
}

// Ledger is the part of *ledger.Ledger that a Watcher uses.
type Ledger interface {
	View() decisions.View
	Voters() []peer.ID
	IsCoordinator() bool
}

// Watcher builds a member's snapshots.
type Watcher struct {
	self      peer.ID
	ledger    Ledger
	cache     *FactCache
	gossip    *atomic.Pointer[membership.Membership]
	onMesh    bool // see [Snapshot]
	startedAt time.Time

	decoded atomic.Pointer[decodedView]

	mu                 sync.Mutex
	last               *Snapshot
	lastInputs         snapshotInputs // of last
	leaderSince        time.Time
	etcdDeadSince      map[roles.NodeID]time.Time
	etcdPeersDownSince map[roles.NodeID]time.Time
	changed            []<-chan struct{} // each is closed when last becomes stale
}

// decodedView is a View and its decoded records.
type decodedView struct {
	view     decisions.View
	state    roles.State
	rollout  rollout.State
	config   roles.Configuration
	settings roles.Settings
	peers    map[roles.NodeID]peer.ID // the WatchedNodes
	others   []peer.ID
	err      error
}

// snapshotInputs are the inputs of a snapshot that have no change notification.
type snapshotInputs struct {
	own         *Facts
	gossip      *membership.Membership
	conflicts   []peer.ID // they expire without a notification
	voters      []peer.ID
	leaderSince time.Time
}

func (o snapshotInputs) equal(p snapshotInputs) bool {
	sameLedger := o.leaderSince.Equal(p.leaderSince) && slices.Equal(o.voters, p.voters)
	sameFacts := o.own == p.own && o.gossip == p.gossip && slices.Equal(o.conflicts, p.conflicts)
	return sameLedger && sameFacts
}

// NewWatcher returns a watcher. gossip holds nil until this node has joined its site's gossip, and may itself be nil.
func NewWatcher(
	self peer.ID, l Ledger, cache *FactCache, gossip *atomic.Pointer[membership.Membership], onMesh bool,
) *Watcher {
	if gossip == nil {
		gossip = new(atomic.Pointer[membership.Membership])
	}
	return &Watcher{
		self: self, ledger: l, cache: cache, gossip: gossip, onMesh: onMesh, startedAt: time.Now(),
		etcdDeadSince: map[roles.NodeID]time.Time{}, etcdPeersDownSince: map[roles.NodeID]time.Time{},
	}
}

// Snapshot returns the current snapshot. If a record cannot be decoded, it returns the error along with a snapshot of
// the rest.
func (w *Watcher) Snapshot() (*Snapshot, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch isLeader := w.ledger.IsCoordinator(); {
	case !isLeader:
		w.leaderSince = time.Time{}
	case w.leaderSince.IsZero():
		w.leaderSince = time.Now()
	}
	inputs := snapshotInputs{
		leaderSince: w.leaderSince, own: w.cache.own.Load(), gossip: w.gossip.Load(), conflicts: w.cache.facts.Conflicts(),
	}
	if !inputs.leaderSince.IsZero() {
		inputs.voters = w.ledger.Voters()
	}
	d := w.decode()
	sameView := w.last != nil && w.last.View.Index() == d.view.Index()
	if sameView && w.lastInputs.equal(inputs) && !w.isStale() {
		return w.last, d.err
	}
	// Subscribe before reading, so that no later change is missed.
	w.changed = []<-chan struct{}{w.cache.facts.Changed()}
	if inputs.gossip != nil {
		w.changed = append(w.changed, inputs.gossip.Changed())
	}
	d = w.decode()
	w.lastInputs, w.last = inputs, w.buildSnapshot(d, inputs, time.Now())
	return w.last, d.err
}

func (w *Watcher) isStale() bool {
	return slices.ContainsFunc(w.changed, func(c <-chan struct{}) bool {
		select {
		case <-c:
			return true
		default:
			return false
		}
	})
}

// Decisions returns the ledger's view and its decoded state. Unlike Snapshot it takes no lock.
func (w *Watcher) Decisions() (decisions.View, roles.State, error) {
	d := w.decode()
	return d.view, d.state, d.err
}

func (w *Watcher) decode() *decodedView {
	view := w.ledger.View()
	if d := w.decoded.Load(); d != nil && d.view.Index() == view.Index() {
		return d
	}
	d := &decodedView{view: view, peers: map[roles.NodeID]peer.ID{}}
	d.state, d.err = roles.ReadState(view)
	target, _, err := roles.Read[rollout.State](view, roles.KeyRollout)
	wanted, _, err2 := roles.Read[roles.Configuration](view, roles.KeyConfiguration)
	settings, _, err3 := roles.Read[roles.Settings](view, roles.KeySettings)
	d.rollout, d.config, d.settings, d.err = target.Value, wanted.Value, settings.Value, errors.Join(d.err, err, err2, err3)
	d.others = slices.DeleteFunc(MembersOf(view), func(id peer.ID) bool { return id == w.self })
	for _, id := range WatchedNodes(d.state) {
		if p, err := PeerOf(id); err == nil {
			d.peers[id] = p
		}
	}
	w.decoded.Store(d)
	return d
}

// buildSnapshot combines the ledger, gossip and facts.
func (w *Watcher) buildSnapshot(d *decodedView, inputs snapshotInputs, now time.Time) *Snapshot {
	var members []membership.Member
	if inputs.gossip != nil {
		members = inputs.gossip.Members()
	}
	return w.deriveSnapshot(d, inputs, members, w.cache.Get, now)
}

// deriveSnapshot is the part of buildSnapshot that depends only on its arguments and on earlier snapshots.
func (w *Watcher) deriveSnapshot(
	d *decodedView, inputs snapshotInputs, members []membership.Member, factsOf func(peer.ID) (Facts, bool), now time.Time,
) *Snapshot {
	s := &Snapshot{
		Self: NodeID(w.self), View: d.view, State: d.state, Others: d.others, Voters: inputs.voters, LeaderSince: inputs.leaderSince,
		RolloutState: d.rollout, Configuration: d.config, Settings: d.settings, OnMesh: w.onMesh,
		nodes: nodeTable{byID: make(map[roles.NodeID]*nodeState, len(d.peers))},
	}
	s.trackDue(w.last, now)
	seen := map[peer.ID]membership.Member{}
	for _, m := range members {
		seen[m.ID] = m
	}
	level := roles.FeatureLevel(s.View)
	serving := map[string]bool{} // SharedSettings of the serving masters
	var minors []int             // of their K3s
	for node, id := range d.peers {
		before := w.previous(node, now)
		n := &nodeState{since: before.since, poweredOnAt: before.poweredOnAt}
		if m, ok := seen[id]; ok {
			n.since, n.health.Alive, n.suspected = m.Since, m.Status == membership.Alive, m.Suspected
		}
		n.health.Alive = n.health.Alive || id == w.self
		n.health.Voter = slices.Contains(inputs.voters, id)
		n.health.Conflict = slices.Contains(inputs.conflicts, id)
		n.facts, n.hasFacts = factsOf(id)
		n.health.HoldsLease, n.health.NoFacts = s.holdsActiveLease(node, n), !n.hasFacts
		if n.hasFacts {
			n.applyFacts(s.State, level)
			isLiveMaster := n.health.Alive && s.State.Roles[node].IsMaster()
			n.health.WitnessReachable = isLiveMaster && n.facts.Witness.IsFrom(s.State.Policy.Witness)
			if k := n.facts.Kubernetes; k.Serving && s.State.Roles[node].IsMaster() {
				serving[k.SharedSettings] = true
				if n.health.Alive {
					minors = append(minors, n.facts.Rollout.K3s.Minor)
				}
			}
		}
		if before.health.ShutDown && !n.health.ShutDown {
			n.poweredOnAt = now
		}
		lease := s.RolloutState.Leases[string(node)]
		n.health.Drained = lease.Kind == rollout.KindReassignment && lease.Started
		s.nodes.byID[node] = n
	}
	for _, n := range s.nodes.all() {
		n.health.SettingsMismatch = n.hasFacts && len(serving) > 0 && !serving[n.facts.Kubernetes.SharedSettings]
		n.health.HasOlderK3s = len(minors) > 0 && !n.facts.Rollout.K3s.IsZero() && n.facts.Rollout.K3s.Minor < slices.Min(minors)
	}
	if s.State.Policy.UsesEtcd() { // not State.UsesEtcd: a report may be the first sign that etcd exists
		w.observeEtcd(s, now)
	}
	for id := range s.nodes.all() {
		s.trackReadiness(id, w.previous(id, now), now)
	}
	return s
}

// previous returns a node's state in the last snapshot. A node that has just joined has not been offline before.
func (w *Watcher) previous(id roles.NodeID, now time.Time) *nodeState {
	if w.last == nil {
		return &nodeState{since: w.startedAt}
	}
	return cmp.Or(w.last.nodes.byID[id], &nodeState{since: now})
}

// trackDue continues the time for which a site that is a master short has waited for the same change. last may be nil.
func (s *Snapshot) trackDue(last *Snapshot, now time.Time) {
	s.dueSince = now
	if last != nil && last.State.IsMasterShort() && last.State.Reassignments.Due == s.State.Reassignments.Due {
		s.dueSince = last.dueSince
	}
}

// trackReadiness continues the node's time as Ready or as unready. A new master is not late while the site itself holds it
// up, for a tiebreaker or for the image that the other masters run.
func (s *Snapshot) trackReadiness(id roles.NodeID, before *nodeState, now time.Time) {
	n, state := s.nodes.all()[id], &s.State
	generation := state.RoleGenerations[id]
	n.generation = generation.N
	awaitsTiebreaker := generation.IsPending() && state.IsAwaitingTiebreaker()
	switch {
	case n.health.Alive && (n.health.K8sReady || !state.Policy.Kubernetes):
		n.readySince = cmp.Or(before.readySince, now)
	case state.Roles[id].IsMaster() && (awaitsTiebreaker || s.awaitsImage(id, now)):
	case n.generation != before.generation:
		n.unreadySince = now
	default:
		n.unreadySince = cmp.Or(before.unreadySince, now)
	}
}

// awaitsImage reports whether a new master is getting the image that it needs to join. A node that is on hold, cannot
// download the image or has rolled back from it would wait forever.
func (s *Snapshot) awaitsImage(id roles.NodeID, now time.Time) bool {
	n := s.nodes.all()[id]
	if !n.health.HasOlderK3s || !n.facts.Rollout.Problem.IsZero() {
		return false
	}
	progress := rollout.MachineProgress(s.Rollout(now), string(id))
	return progress.Step == rollout.CatchingUp && progress.Image.Digest != n.facts.Rollout.Rejected
}

// applyFacts updates the node's health from its facts.
func (n *nodeState) applyFacts(state roles.State, level int) {
	h, f := &n.health, n.facts
	h.Conflict = h.Conflict || (h.Alive && f.Conflict) // an offline node has no conflict
	h.K8sReady, h.CAHash = f.Kubernetes.HasJoined(), f.Kubernetes.CAHash
	h.Stopped, h.HasVolumes, h.Corrupt = f.Kubernetes.Stopped, f.Kubernetes.HasVolumes, f.Kubernetes.Corrupt
	h.Installing = f.Phase == api.PhaseInstalling && !f.Kubernetes.HasRunPods
	h.LANs = f.LANs
	// A node that does not return with the rest of its site has failed.
	h.ShutDown = f.ShutDown && (h.Alive || !f.SiteShutDown)
	h.Addresses = slices.DeleteFunc(f.Addresses(), func(a netip.Addr) bool { return !state.Policy.Range.Contains(a) })
	h.DatastoreMismatch = state.Policy.ExternalDB != f.Policy.ExternalDB
	h.Outdated = f.FeatureLevel < level
}

// observeEtcd adds the masters' etcd reports to the snapshot. Durations are measured by this node's own observations.
func (w *Watcher) observeEtcd(s *Snapshot, now time.Time) {
	var reports []etcdReport
	hosts, all := map[roles.NodeID]netip.Addr{}, make(map[roles.NodeID]roles.Health, len(s.nodes.all()))
	for id, n := range s.nodes.all() {
		all[id] = n.health
		hosts[id] = s.EtcdHost(id)
		if n.hasFacts && n.health.Alive && s.State.Roles[id].IsMaster() {
			reports = append(reports, etcdReport{master: id, members: n.facts.Kubernetes.Etcd})
		}
	}
	s.nodes.etcdFull = applyEtcdHealth(reports, hosts, s.EtcdOwners(), all)
	serving := 0
	for _, h := range all {
		if h.EtcdServing {
			serving++
		}
	}
	for id, n := range s.nodes.all() {
		n.health = all[id]
		others := serving
		if n.health.EtcdServing {
			others--
		}
		n.etcdDeadSince = trackSince(w.etcdDeadSince, id, n.health.EtcdDead, now)
		n.etcdPeersDownSince = trackSince(w.etcdPeersDownSince, id, others == 0, now)
	}
}

// EtcdHost returns a node's address in etcd, or the zero address if it has none.
func (s *Snapshot) EtcdHost(id roles.NodeID) netip.Addr {
	if s.OnMesh {
		return s.State.Addresses[id]
	}
	f, _ := s.Facts(id)
	return f.VPN.Underlay
}

// trackSince records in since when a state became true for a node, and returns that time. It returns the zero time
// while the state is false.
func trackSince(since map[roles.NodeID]time.Time, id roles.NodeID, is bool, now time.Time) time.Time {
	if !is {
		delete(since, id)
		return time.Time{}
	}
	if _, known := since[id]; !known {
		since[id] = now
	}
	return since[id]
}
