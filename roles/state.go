package roles

import (
	"cmp"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"time"
)

// NodeID is a node's libp2p peer ID, opaque here.
type NodeID string

// Role is what a node is in the Kubernetes cluster. The names are Kairos's, which cloud-configs already use.
type Role string

const (
	None       Role = ""
	MasterInit Role = "master/clusterinit" // initialises the cluster of an HA site
	MasterHA   Role = "master/ha"          // another master of an HA site
	Master     Role = "master"             // the one master of a site without HA
	Worker     Role = "worker"
)

// IsMaster reports whether r is one of the master roles.
func (r Role) IsMaster() bool { return r == MasterInit || r == MasterHA || r == Master }

// Health is what the observer knows about one member: what it saw itself, and the member's newest facts.
type Health struct {
	// Alive is the verdict of gossip. AliveFor or DeadFor says for how long the observer has seen it so, on its own
	// monotonic clock. Whoever has taken office counts anew from then, also for a member that it has not heard yet.
	Alive             bool
	AliveFor, DeadFor time.Duration

	// K8sReady is the member's own verdict that Kubernetes is Ready in its role, and CAHash the cluster that it runs.
	K8sReady bool
	CAHash   string

	// EtcdMember is the member's ID in etcd, "" when no live master's etcd lists it (or listed it, when none answers
	// any more). EtcdLearner: it does not vote there yet. EtcdVoters is how many voters its own etcd last listed, 0 for
	// a member that never had any. EtcdServing: its own etcd answers and has a leader. EtcdDead: that of every other
	// live master cannot reach it, which the observer has seen for EtcdDeadFor. EtcdPeersDownFor is for how long it has
	// seen no other live master's etcd answer.
	EtcdMember            string
	EtcdLearner           bool
	EtcdVoters            int
	EtcdServing, EtcdDead bool
	EtcdDeadFor           time.Duration
	EtcdPeersDownFor      time.Duration
	// HoldsLease says that the member restarts, or may at any moment, and so will be back (history S15).
	HoldsLease bool
	// Voter says that the member is a voter of the ledger. Only the coordinator knows.
	Voter bool
	// Stopped says that Kubernetes does not run on the member, in its own words.
	Stopped bool
	// Corrupt says that the member's copy of Kubernetes's data is: as a master it starts again only without it.
	Corrupt bool
	// HasVolumes says that pods keep data on the member's disk.
	HasVolumes bool
	// DatastoreMismatch says that the member's configuration leads to another external datastore than the site's, or to
	// none: it could not serve.
	DatastoreMismatch bool
	// SettingsMismatch says that its configuration gives K3s other settings than those that all servers
	// share: it could not serve.
	SettingsMismatch bool
	// Outdated says that one of its two images has a Muster that does not know all that the site decides by now.
	Outdated bool

	// NoFacts says that the member's own facts have not come yet: what it says of itself, its LANs too, is not known. A
	// member without an entry is unheard as well.
	NoFacts bool

	// Conflict says that two live machines hold the member's key. Nobody plans with either.
	Conflict bool

	// LANs are the networks of the member's own interfaces, the mesh's excluded.
	LANs []netip.Prefix
}

// IsEtcdVoter reports whether the node is a voting member of etcd.
func (h Health) IsEtcdVoter() bool { return h.EtcdMember != "" && !h.EtcdLearner }

// State is what the ledger holds, as far as this package reads it.
type State struct {
	// Policy is the site's policy. Its Range is the one that genesis chose.
	Policy Policy
	// FoundingMasters are the founding masters.
	FoundingMasters []NodeID
	Members         []Member
	Roles           map[NodeID]Role
	Addresses       map[NodeID]netip.Addr
	Names           map[NodeID]string
	// RevokedNames are the names of revoked nodes whose Node objects have not been deleted yet.
	RevokedNames []string
	// NextAddress numbers the next address to give, see AddressAt. It only grows; 0 and 1 both mean
	// that none was given.
	NextAddress uint64
	// Epoch is nil until the first one starts.
	Epoch *Epoch
	// RoleGenerations has an entry for everybody that was made something else once.
	RoleGenerations map[NodeID]RoleGeneration
	// Replacement is the change of members under way, nil for none.
	Replacement *Replacement
	// Tiebreaker is the one beside two masters, nil for none.
	Tiebreaker *Tiebreaker
	// Restore is the last time that the cluster went back to a snapshot, nil for never.
	Restore *Restore
	// Requests are what operators ask, and nodes of themselves.
	Requests map[NodeID]Request
}

// ReadState returns what the decisions say. The error names those that cannot be read; what could be
// is there all the same.
func ReadState(v View) (State, error) {
	s, err := readSite(v)
	if _, founded := v.Genesis(); !founded {
		return s, err
	}
	for _, k := range recordKinds {
		if !k.affectsState() {
			continue
		}
		for _, e := range v.List(k.key) {
			err = errors.Join(err, k.readLenient(&s, e))
		}
	}
	return s, err
}

// Input is all that the planner looks at.
type Input struct {
	State State
	// Health has an entry for every member that is watched, Self included.
	Health map[NodeID]Health
	// ObservedFor is how long Self has been in office as coordinator (or, to explain, how long it has watched the others), on
	// its own monotonic clock. Nobody counts as dead for longer than that: an observation inherited from somebody else
	// never condemns a node (history S10).
	ObservedFor time.Duration
	// Self is the observer. It counts as alive.
	Self NodeID
}

// DeadFor returns for how long the observer has seen a member dead; 0 when it is alive or was never observed.
func (in Input) DeadFor(id NodeID) time.Duration {
	h, observed := in.Health[id]
	if id == in.Self || !observed || h.Alive {
		return 0
	}
	return min(h.DeadFor, in.ObservedFor)
}

// IsAlive tells whether the observer sees a member alive. It sees itself so.
func (in Input) IsAlive(id NodeID) bool { return id == in.Self || in.Health[id].Alive }

// Clone returns a copy that Apply may change.
func (s State) Clone() State {
	s.FoundingMasters = slices.Clone(s.FoundingMasters)
	s.Members = slices.Clone(s.Members)
	s.Roles = cloneMap(s.Roles)
	s.Addresses = cloneMap(s.Addresses)
	s.Names = cloneMap(s.Names)
	s.RevokedNames = slices.Clone(s.RevokedNames)
	s.RoleGenerations = cloneMap(s.RoleGenerations)
	s.Requests = cloneMap(s.Requests)
	if s.Replacement != nil {
		replacement := *s.Replacement
		s.Replacement = &replacement
	}
	if s.Tiebreaker != nil {
		tiebreaker := *s.Tiebreaker
		s.Tiebreaker = &tiebreaker
	}
	if s.Restore != nil {
		restore := *s.Restore
		s.Restore = &restore
	}
	if s.Epoch != nil {
		epoch := *s.Epoch
		s.Epoch = &epoch
	}
	return s
}

func cloneMap[V any](m map[NodeID]V) map[NodeID]V {
	if m == nil {
		return make(map[NodeID]V)
	}
	return maps.Clone(m)
}

// IsReplacingMaster tells whether a master's place is being given on: a worker that leaves concerns nobody else.
func (s State) IsReplacingMaster() bool {
	r := s.Replacement
	if r == nil {
		return false
	}
	return r.Successor != "" || r.Survivor != "" || !s.CountsAsWorker(r.Old)
}

// CountsAsWorker reports whether a node is a worker, or has no role and is not a founding master.
func (s State) CountsAsWorker(id NodeID) bool {
	role := s.Roles[id]
	return role == Worker || (role == None && !slices.Contains(s.FoundingMasters, id))
}

// Member returns what is known of a node that is a member, or was one.
func (s State) Member(id NodeID) (Member, bool) {
	i := slices.IndexFunc(s.Members, func(m Member) bool { return m.ID == id })
	if i < 0 {
		return Member{}, false
	}
	return s.Members[i], true
}

// IsMember tells whether a node is a member and was not removed: nothing is decided about anybody else.
func (s State) IsMember(id NodeID) bool {
	m, known := s.Member(id)
	return known && !m.Removed
}

// ActiveMembers returns the members that were not removed, in the order of their joining.
func (s State) ActiveMembers() []Member {
	members := slices.DeleteFunc(slices.Clone(s.Members), func(m Member) bool { return m.Removed })
	slices.SortFunc(members, func(a, b Member) int {
		return cmp.Or(cmp.Compare(a.JoinIndex, b.JoinIndex), cmp.Compare(a.ID, b.ID))
	})
	return members
}

// Masters returns the members that hold a master's role, in the order of their joining.
func (s State) Masters() []NodeID {
	var all []NodeID
	for _, m := range s.ActiveMembers() {
		if s.Roles[m.ID].IsMaster() {
			all = append(all, m.ID)
		}
	}
	return all
}

// Voters returns who votes on decisions: the masters, and the founding ones that have no role yet.
func (s State) Voters() []NodeID {
	all := s.Masters()
	for _, id := range s.FoundingMasters {
		if m, _ := s.Member(id); s.Roles[id] == None && !m.Removed && len(all) < s.Policy.MasterCount() {
			all = append(all, id)
		}
	}
	return all
}

// CAHash returns the CA hash of the current epoch, "" when there is no epoch or none was committed.
func (s State) CAHash() string {
	if s.Epoch == nil {
		return ""
	}
	return s.Epoch.CAHash
}
