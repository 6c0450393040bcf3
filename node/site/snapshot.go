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
	// Target is the operating system that the site is to run, and who restarts.
	Target rollout.State
	// Configuration is the one that all members are to have.
	Configuration roles.Configuration
	// Disks are the records of the members' encrypted disks.
	Disks map[roles.NodeID]roles.Disk
	// OnMesh: Kubernetes and etcd find the nodes at their addresses in the mesh.
	OnMesh bool
	// EtcdFull is set while the masters' etcd refuses all writes, since one of its members is full.
	EtcdFull bool
	// Office is since when this node coordinates the site; the zero time while it does not.
	Office time.Time

	nodes map[roles.NodeID]*sight
}

// sight is what is seen of a member, or of a founding master that has yet to enrol itself.
type sight struct {
	facts  Facts
	heard  bool
	health roles.Health // but for how long
	since  time.Time    // it is alive, or not
	// since when etcd has called it dead, and since when nobody else's has answered; zero: that is not so
	etcdDead, etcdSilent time.Time
}

// Facts returns what a member says of itself; false if it has said nothing yet.
func (s *Snapshot) Facts(id roles.NodeID) (Facts, bool) {
	n, known := s.nodes[id]
	if !known {
		return Facts{}, false
	}
	return n.facts, n.heard
}

// Live returns what a member says of itself that gossip sees alive.
func (s *Snapshot) Live(id roles.NodeID) (Facts, bool) {
	n, known := s.nodes[id]
	if !known || !n.health.Alive {
		return Facts{}, false
	}
	return n.facts, n.heard
}

// Founded tells whether the site exists: its record is the first decision.
func (s *Snapshot) Founded() bool {
	_, founded := s.View.Get(roles.KeyGenesis)
	return founded
}

// Alone tells whether this node is the only one of its site.
func (s *Snapshot) Alone() bool { return len(s.Others) == 0 }

// Health is how the members do, for the planners.
func (s *Snapshot) Health(now time.Time) map[roles.NodeID]roles.Health {
	lasts := func(since time.Time) time.Duration {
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
		h.EtcdDeadFor, h.EtcdSilentFor = lasts(n.etcdDead), lasts(n.etcdSilent)
		all[id] = h
	}
	return all
}

// Input is what this node, as the coordinator, gives the planners: they count from when it took office.
func (s *Snapshot) Input(now time.Time) roles.Input { return s.InputSince(s.Office, now) }

// InputSince is what any node gives the planners to say what is waited for: it counts from when it came to the site.
func (s *Snapshot) InputSince(begun, now time.Time) roles.Input {
	return roles.Input{State: s.State, Health: s.Health(now), Now: now.Sub(begun), Self: s.Self}
}

// Decisions is the ledger, as far as a snapshot needs it; *ledger.Ledger is one.
type Decisions interface {
	View() decisions.View
	Voters() []peer.ID
	IsCoordinator() bool
}

// Watch makes the snapshots of a member.
type Watch struct {
	self    peer.ID
	ledger  Decisions
	sayings *Sayings
	// gossip is nil until this node is seen in its site's.
	gossip func() *membership.Membership
	onMesh bool // see [Snapshot]
	begun  time.Time

	decided atomic.Pointer[reading]

	mu      sync.Mutex
	last    *Snapshot
	of      origin // of last
	office  time.Time
	dead    map[roles.NodeID]time.Time
	silent  map[roles.NodeID]time.Time
	changed []<-chan struct{} // each closed when last is history
}

// reading is a View and its meaning.
type reading struct {
	view   decisions.View
	state  roles.State
	target rollout.State
	config roles.Configuration
	disks  map[roles.NodeID]roles.Disk
	peers  map[roles.NodeID]peer.ID // those that are watched
	others []peer.ID
	err    error
}

// origin is what a snapshot was made from that no channel tells.
type origin struct {
	own       *Facts
	gossip    *membership.Membership
	conflicts []peer.ID // they end by themselves
	voters    []peer.ID
	office    time.Time
}

func (o origin) same(p origin) bool {
	return o.own == p.own && o.office.Equal(p.office) && o.gossip == p.gossip &&
		slices.Equal(o.conflicts, p.conflicts) && slices.Equal(o.voters, p.voters)
}

// NewWatch watches from now on.
func NewWatch(self peer.ID, l Decisions, sayings *Sayings, gossip func() *membership.Membership, onMesh bool) *Watch {
	return &Watch{
		self: self, ledger: l, sayings: sayings, gossip: gossip, onMesh: onMesh, begun: time.Now(),
		dead: map[roles.NodeID]time.Time{}, silent: map[roles.NodeID]time.Time{},
	}
}

// Now returns the site as it is seen at this moment. The error names a decision that cannot be read; what could be
// is there all the same.
func (w *Watch) Now() (*Snapshot, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch coordinates := w.ledger.IsCoordinator(); {
	case !coordinates:
		w.office = time.Time{}
	case w.office.IsZero():
		w.office = time.Now()
	}
	from := origin{
		office: w.office, own: w.sayings.own.Load(), gossip: w.gossip(), conflicts: w.sayings.facts.Conflicts(),
	}
	if !from.office.IsZero() {
		from.voters = w.ledger.Voters()
	}
	d := w.decode()
	if w.last != nil && w.last.View.Index() == d.view.Index() && w.of.same(from) && !w.isHistory() {
		return w.last, d.err
	}
	// Taken before anything is read, so that no later change is missed.
	w.changed = []<-chan struct{}{w.sayings.facts.Changed()}
	if from.gossip != nil {
		w.changed = append(w.changed, from.gossip.Changed())
	}
	d = w.decode()
	w.of, w.last = from, w.look(d, from, time.Now())
	return w.last, d.err
}

func (w *Watch) isHistory() bool {
	return slices.ContainsFunc(w.changed, func(c <-chan struct{}) bool {
		select {
		case <-c:
			return true
		default:
			return false
		}
	})
}

// Decisions returns what was decided, and its meaning. Unlike Now it waits for nothing, not even for a disk that hangs.
func (w *Watch) Decisions() (decisions.View, roles.State, error) {
	d := w.decode()
	return d.view, d.state, d.err
}

func (w *Watch) decode() *reading {
	view := w.ledger.View()
	if d := w.decided.Load(); d != nil && d.view.Index() == view.Index() {
		return d
	}
	d := &reading{view: view, peers: map[roles.NodeID]peer.ID{}}
	d.state, d.err = roles.ReadState(view)
	target, _, err := roles.Read[rollout.State](view, roles.KeyRollout)
	wanted, _, err2 := roles.Read[roles.Configuration](view, roles.KeyConfiguration)
	d.target, d.config, d.err = target.Value, wanted.Value, errors.Join(d.err, err, err2)
	d.disks = disksOf(view, d.state.Members)
	d.others = slices.DeleteFunc(MembersOf(view), func(id peer.ID) bool { return id == w.self })
	for _, id := range Watched(d.state) {
		if p, err := PeerOf(id); err == nil {
			d.peers[id] = p
		}
	}
	w.decided.Store(d)
	return d
}

// disksOf leaves out a record that cannot be read: one node's record must not keep the others from opening their disks.
func disksOf(view decisions.View, members []roles.Member) map[roles.NodeID]roles.Disk {
	disks := map[roles.NodeID]roles.Disk{}
	for _, m := range members {
		if disk, there, err := roles.Read[roles.Disk](view, roles.DiskKey(m.ID)); err == nil && there {
			disks[m.ID] = disk.Value
		}
	}
	return disks
}

// look puts together what this node sees of the members.
func (w *Watch) look(d *reading, from origin, now time.Time) *Snapshot {
	s := &Snapshot{
		Self: NodeID(w.self), View: d.view, State: d.state, Others: d.others, Voters: from.voters, Office: from.office,
		Target: d.target, Configuration: d.config, Disks: d.disks, OnMesh: w.onMesh,
		nodes: make(map[roles.NodeID]*sight, len(d.peers)),
	}
	seen := map[peer.ID]membership.Member{}
	if from.gossip != nil {
		for _, m := range from.gossip.Members() {
			seen[m.ID] = m
		}
	}
	level, _, _ := roles.Read[roles.Feature](s.View, roles.KeyFeature) // 0 while it cannot be read
	serving := map[string]bool{}                                       // by the settings of K3s that all servers share
	for node, id := range d.peers {
		n := &sight{since: w.begun}
		if m, ok := seen[id]; ok {
			n.since, n.health.Alive = m.Since, m.Status == membership.Alive
		}
		n.health.Alive = n.health.Alive || id == w.self
		n.health.Votes = slices.Contains(from.voters, id)
		n.health.Conflict = slices.Contains(from.conflicts, id)
		n.facts, n.heard = w.sayings.Of(id)
		n.health.HoldsLease, n.health.Unheard = s.moves(node, n), !n.heard
		if n.heard {
			n.say(s.State, level.Value.Level)
			if k := n.facts.Kubernetes; k.Serving && s.State.Roles[node].IsMaster() {
				serving[k.Shared] = true
			}
		}
		s.nodes[node] = n
	}
	for _, n := range s.nodes {
		n.health.OtherSettings = n.heard && len(serving) > 0 && !serving[n.facts.Kubernetes.Shared]
	}
	if s.State.Policy.Etcd() { // the first word of an etcd is that there is one
		w.askEtcd(s, now)
	}
	return s
}

// say takes into account what a node says of itself.
func (n *sight) say(state roles.State, level int) {
	h, f := &n.health, n.facts
	h.Conflict = h.Conflict || h.Alive && f.Conflict // who is off is in conflict with nobody
	h.K8sReady, h.CAHash = f.Kubernetes.NodeReady, f.Kubernetes.CAHash
	h.Stopped, h.Volumes, h.Damaged = f.Kubernetes.Stopped, f.Kubernetes.Volumes, f.Kubernetes.Damaged
	h.LANs = f.LANs
	h.OtherDatastore = state.Policy.ExternalDB != f.Policy.ExternalDB
	h.Outdated = f.FeatureLevel < level
}

// askEtcd adds what the masters' etcd says. Since when it calls a member dead is what this node has seen itself.
func (w *Watch) askEtcd(s *Snapshot, now time.Time) {
	var words []etcdWord
	hosts, all := map[roles.NodeID]netip.Addr{}, make(map[roles.NodeID]roles.Health, len(s.nodes))
	for id, n := range s.nodes {
		all[id] = n.health
		hosts[id] = s.EtcdHost(id)
		if n.heard && n.health.Alive && s.State.Roles[id].IsMaster() {
			words = append(words, etcdWord{master: id, seen: n.facts.Kubernetes.Etcd})
		}
	}
	s.EtcdFull = etcdHealth(words, hosts, s.EtcdOwners(), all)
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
		n.etcdDead = lasting(w.dead, id, n.health.EtcdDead, now)
		n.etcdSilent = lasting(w.silent, id, others == 0, now)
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

// lasting returns since when something is so, the zero time if it is not, and notes it in since.
func lasting(since map[roles.NodeID]time.Time, id roles.NodeID, is bool, now time.Time) time.Time {
	if !is {
		delete(since, id)
		return time.Time{}
	}
	if _, known := since[id]; !known {
		since[id] = now
	}
	return since[id]
}
