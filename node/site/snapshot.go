// Package site is what a node knows of its site at one moment: what was decided, what every node says of
// itself, who is seen alive.
//
// Each controller is handed a [Snapshot]. It is made once for each change and never written to, so a controller needs no
// lock, and decodes no records or facts itself.
package site

import (
	"errors"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/membership"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// Snapshot is the site as one of its nodes sees it at one moment.
type Snapshot struct {
	Self  roles.NodeID
	View  decisions.View
	State roles.State // what View says, in the planners' words
	// Others are the other nodes of the site, founders that have yet to enrol themselves among them.
	Others []peer.ID
	// Voters make the decisions; only the coordinator knows them.
	Voters []peer.ID
	// RolloutState is the operating system that the site is to run, and who restarts.
	RolloutState rollout.State
	// Configuration is the one that all members are to have.
	Configuration roles.Configuration
	// Disks are the records of the members' encrypted disks.
	Disks map[roles.NodeID]roles.Disk
	// OnMesh: Kubernetes and etcd find the nodes at their addresses in the mesh.
	OnMesh bool
	// EtcdFull is set while the masters' etcd refuses all writes, since one of its members is full.
	EtcdFull bool
	// LeaderSince is since when this node coordinates the site; the zero time while it does not.
	LeaderSince time.Time

	nodes map[roles.NodeID]*nodeState
}

// nodeState is what is seen of a member, or of a founding master that has yet to enrol itself.
type nodeState struct {
	facts    Facts
	hasFacts bool
	health   roles.Health // but for how long
	since    time.Time    // it is alive, or not
	// since when etcd has called it dead, and since when nobody else's has answered; zero: that is not so
	etcdDeadSince, etcdPeersDownSince time.Time
}

// Facts returns what a member says of itself; false if it has said nothing yet.
func (s *Snapshot) Facts(id roles.NodeID) (Facts, bool) {
	n, known := s.nodes[id]
	if !known {
		return Facts{}, false
	}
	return n.facts, n.hasFacts
}

// LiveFacts returns what a member says of itself that gossip sees alive.
func (s *Snapshot) LiveFacts(id roles.NodeID) (Facts, bool) {
	n, known := s.nodes[id]
	if !known || !n.health.Alive {
		return Facts{}, false
	}
	return n.facts, n.hasFacts
}

// IsFounded tells whether the site exists: its record is the first decision.
func (s *Snapshot) IsFounded() bool {
	_, founded := s.View.Get(roles.KeyGenesis)
	return founded
}

// IsSingleNode tells whether this node is the only one of its site.
func (s *Snapshot) IsSingleNode() bool { return len(s.Others) == 0 }

// Health is how the members do, for the planners.
func (s *Snapshot) Health(now time.Time) map[roles.NodeID]roles.Health {
	elapsed := func(since time.Time) time.Duration {
		if since.IsZero() {
			return 0
		}
		return now.Sub(since)
	}
	all := make(map[roles.NodeID]roles.Health, len(s.nodes))
	for id, n := range s.nodes {
		h := n.health
		if h.Alive {
			h.AliveFor = now.Sub(n.since)
		} else {
			h.DeadFor = now.Sub(n.since)
		}
		h.EtcdDeadFor, h.EtcdPeersDownFor = elapsed(n.etcdDeadSince), elapsed(n.etcdPeersDownSince)
		all[id] = h
	}
	return all
}

// IsCoordinator reports whether this node is the coordinator.
func (s *Snapshot) IsCoordinator() bool { return !s.LeaderSince.IsZero() }

// Input is what this node, as the coordinator, gives the planners: they count from when it took office.
func (s *Snapshot) Input(now time.Time) roles.Input { return s.InputSince(s.LeaderSince, now) }

// InputSince is what any node gives the planners to say what is waited for: it counts from when it came to the site.
func (s *Snapshot) InputSince(start, now time.Time) roles.Input {
	return roles.Input{State: s.State, Health: s.Health(now), ObservedFor: now.Sub(start), Self: s.Self}
}

// Ledger is the ledger, as far as a snapshot needs it; *ledger.Ledger is one.
type Ledger interface {
	View() decisions.View
	Voters() []peer.ID
	IsCoordinator() bool
}

// Watcher makes the snapshots of a member.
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
	changed            []<-chan struct{} // each closed when last is history
}

// decodedView is a View and its meaning.
type decodedView struct {
	view    decisions.View
	state   roles.State
	rollout rollout.State
	config  roles.Configuration
	disks   map[roles.NodeID]roles.Disk
	peers   map[roles.NodeID]peer.ID // those that are watched
	others  []peer.ID
	err     error
}

// snapshotInputs is what a snapshot was made from that no channel tells.
type snapshotInputs struct {
	own         *Facts
	gossip      *membership.Membership
	conflicts   []peer.ID // they end by themselves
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

// Snapshot returns the site as it is seen at this moment. The error names a decision that cannot be read; what could be
// is there all the same.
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
	// Taken before anything is read, so that no later change is missed.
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

// Decisions returns what was decided, and its meaning. Unlike Snapshot it waits for nothing, not even for a disk that hangs.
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
	d.rollout, d.config, d.err = target.Value, wanted.Value, errors.Join(d.err, err, err2)
	d.disks = disksOf(view, d.state.Members)
	d.others = slices.DeleteFunc(MembersOf(view), func(id peer.ID) bool { return id == w.self })
	for _, id := range WatchedNodes(d.state) {
		if p, err := PeerOf(id); err == nil {
			d.peers[id] = p
		}
	}
	w.decoded.Store(d)
	return d
}

// disksOf leaves out a record that cannot be read: one node's record must not keep the others from opening their disks.
func disksOf(view decisions.View, members []roles.Member) map[roles.NodeID]roles.Disk {
	disks := map[roles.NodeID]roles.Disk{}
	for _, m := range members {
		if disk, exists, err := roles.Read[roles.Disk](view, roles.DiskKey(m.ID)); err == nil && exists {
			disks[m.ID] = disk.Value
		}
	}
	return disks
}

// buildSnapshot puts together what this node sees of the members.
func (w *Watcher) buildSnapshot(d *decodedView, inputs snapshotInputs, now time.Time) *Snapshot {
	s := &Snapshot{
		Self: NodeID(w.self), View: d.view, State: d.state, Others: d.others, Voters: inputs.voters, LeaderSince: inputs.leaderSince,
		RolloutState: d.rollout, Configuration: d.config, Disks: d.disks, OnMesh: w.onMesh,
		nodes: make(map[roles.NodeID]*nodeState, len(d.peers)),
	}
	seen := map[peer.ID]membership.Member{}
	if inputs.gossip != nil {
		for _, m := range inputs.gossip.Members() {
			seen[m.ID] = m
		}
	}
	level, _, _ := roles.Read[roles.Feature](s.View, roles.KeyFeature) // 0 while it cannot be read
	serving := map[string]bool{}                                       // by the settings of K3s that all servers share
	for node, id := range d.peers {
		n := &nodeState{since: w.startedAt}
		if m, ok := seen[id]; ok {
			n.since, n.health.Alive = m.Since, m.Status == membership.Alive
		}
		n.health.Alive = n.health.Alive || id == w.self
		n.health.Voter = slices.Contains(inputs.voters, id)
		n.health.Conflict = slices.Contains(inputs.conflicts, id)
		n.facts, n.hasFacts = w.cache.Get(id)
		n.health.HoldsLease, n.health.NoFacts = s.holdsActiveLease(node, n), !n.hasFacts
		if n.hasFacts {
			n.applyFacts(s.State, level.Value.Level)
			if k := n.facts.Kubernetes; k.Serving && s.State.Roles[node].IsMaster() {
				serving[k.SharedSettings] = true
			}
		}
		s.nodes[node] = n
	}
	for _, n := range s.nodes {
		n.health.SettingsMismatch = n.hasFacts && len(serving) > 0 && !serving[n.facts.Kubernetes.SharedSettings]
	}
	if s.State.Policy.UsesEtcd() { // the first word of an etcd is that there is one
		w.observeEtcd(s, now)
	}
	return s
}

// applyFacts takes into account what a node says of itself.
func (n *nodeState) applyFacts(state roles.State, level int) {
	h, f := &n.health, n.facts
	h.Conflict = h.Conflict || (h.Alive && f.Conflict) // who is off is in conflict with nobody
	h.K8sReady, h.CAHash = f.Kubernetes.NodeReady, f.Kubernetes.CAHash
	h.Stopped, h.HasVolumes, h.Corrupt = f.Kubernetes.Stopped, f.Kubernetes.HasVolumes, f.Kubernetes.Corrupt
	h.LANs = f.LANs
	h.DatastoreMismatch = state.Policy.ExternalDB != f.Policy.ExternalDB
	h.Outdated = f.FeatureLevel < level
}

// observeEtcd adds what the masters' etcd says. Since when it calls a member dead is what this node has seen itself.
func (w *Watcher) observeEtcd(s *Snapshot, now time.Time) {
	var reports []etcdReport
	hosts, all := map[roles.NodeID]netip.Addr{}, make(map[roles.NodeID]roles.Health, len(s.nodes))
	for id, n := range s.nodes {
		all[id] = n.health
		hosts[id] = s.EtcdHost(id)
		if n.hasFacts && n.health.Alive && s.State.Roles[id].IsMaster() {
			reports = append(reports, etcdReport{master: id, members: n.facts.Kubernetes.Etcd})
		}
	}
	s.EtcdFull = applyEtcdHealth(reports, hosts, s.EtcdOwners(), all)
	serving := 0
	for _, h := range all {
		if h.EtcdServing {
			serving++
		}
	}
	for id, n := range s.nodes {
		n.health = all[id]
		others := serving
		if n.health.EtcdServing {
			others--
		}
		n.etcdDeadSince = trackSince(w.etcdDeadSince, id, n.health.EtcdDead, now)
		n.etcdPeersDownSince = trackSince(w.etcdPeersDownSince, id, others == 0, now)
	}
}

// EtcdHost is the address that etcd knows a node by; the zero one while it has none.
func (s *Snapshot) EtcdHost(id roles.NodeID) netip.Addr {
	if s.OnMesh {
		return s.State.Addresses[id]
	}
	f, _ := s.Facts(id)
	return f.VPN.Underlay
}

// trackSince returns since when something is so, the zero time if it is not, and notes it in since.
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
