package roles

import (
	"cmp"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
)

// NodeID is a node's libp2p peer ID, opaque here.
type NodeID string

// Role is a node's role in the Kubernetes cluster. The names are Kairos's, which cloud-configs already use.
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

// Label returns the role as tables show it: "master", "worker", or "" for none.
func (r Role) Label() string {
	if r.IsMaster() {
		return string(Master)
	}
	return string(r)
}

// Health is an observer's view of one member: its own observations and the member's latest facts.
type Health struct {
	// Alive is the liveness according to gossip. AliveFor or DeadFor is how long the observer has seen that state, on
	// its monotonic clock. A new coordinator restarts these timers, even for members that it has not heard from yet.
	Alive             bool
	AliveFor, DeadFor time.Duration

	// K8sReady is the member's report that Kubernetes is Ready in its role. A site's first CNI may still be missing.
	// CAHash identifies the cluster that it runs.
	K8sReady bool
	CAHash   string
	// ReadyFor is how long the observer has seen the member alive and, in a site with Kubernetes, Ready. UnreadyFor is
	// how long it has not, since it got its role and last waited for a tiebreaker or for the masters' image.
	ReadyFor, UnreadyFor time.Duration

	// The member's state in etcd:
	//   - EtcdMember is its member ID, or "" if no live master lists it. If no etcd responds, the last listing applies.
	//   - EtcdLearner means that it does not vote yet.
	//   - EtcdVoters is how many voters its own etcd last listed, or 0 if it never listed any.
	//   - EtcdServing means that its own etcd responds and has a leader.
	//   - EtcdDead means that no other live master's etcd can reach it, which the observer has seen for EtcdDeadFor.
	//   - EtcdPeersDownFor is how long the observer has seen no other live master's etcd respond.
	EtcdMember            string
	EtcdLearner           bool
	EtcdVoters            int
	EtcdServing, EtcdDead bool
	EtcdDeadFor           time.Duration
	EtcdPeersDownFor      time.Duration
	// HoldsLease means that the member holds a restart lease, and so is expected to return.
	HoldsLease bool
	// ShutDown means that the member is shutting down, or that a user has shut it down alone and it has not started since.
	ShutDown bool
	// Drained means that the member has started its lease for a [Reassignment].
	Drained bool
	// Voter means that the member is a ledger voter. Only the coordinator knows this.
	Voter bool
	// WitnessReachable means that the member is a master that has recently had an answer from the site's configured
	// witness. Masters ask it while they have a tiebreaker, and while a site that is configured for two has more.
	WitnessReachable bool
	// Stopped means that the member reports K3s as stopped.
	Stopped bool
	// Installing means that the member has never been Ready with its current data, and so runs no pods.
	Installing bool
	// Corrupt means that the member's datastore is corrupt. A master can start again only after wiping it.
	Corrupt bool
	// HasVolumes means that pods store data on the member's disk.
	HasVolumes bool
	// DatastoreMismatch means that the member's external datastore is missing or differs from the site's, so it cannot
	// be a master.
	DatastoreMismatch bool
	// SettingsMismatch means that its K3s settings differ from those that all servers must share, so it cannot be a
	// master.
	SettingsMismatch bool
	// Outdated means that the member runs a version of Muster below the site's feature level, as an old spare does.
	Outdated bool
	// HasOlderK3s means that every serving master runs a later minor version of K3s, whose etcd may refuse the member.
	HasOlderK3s bool

	// NoFacts means that the member's facts have not arrived, so its self-reported fields, including LANs, are unknown.
	// The same applies to a member without a Health entry.
	NoFacts bool

	// Conflict means that two live machines hold the member's key. The planner uses neither.
	Conflict bool

	// LANs are the networks of the member's own interfaces, the mesh's excluded.
	LANs []netip.Prefix
	// Addresses are the addresses that the member has or must reach outside the mesh. Only those within the mesh range
	// need to be listed.
	Addresses []netip.Addr
}

// IsEtcdVoter reports whether the node is a voting member of etcd.
func (h Health) IsEtcdVoter() bool { return h.EtcdMember != "" && !h.EtcdLearner }

// MayBeRebooting reports whether a master's lease holds up replacements. That of a [Reassignment] does not while the node
// is outside etcd, because it may be unable to join until a lost master has been removed.
func (h Health) MayBeRebooting() bool { return h.HoldsLease && (!h.Drained || h.IsEtcdVoter()) }

// State is the part of the ledger that the planner reads.
type State struct {
	// Policy is the site's policy. Its Range is the mesh range that was chosen at bootstrap.
	Policy Policy
	// FoundingMasters are the masters that were chosen at bootstrap.
	FoundingMasters []NodeID
	Members         []Member
	Roles           map[NodeID]Role
	Addresses       map[NodeID]netip.Addr
	Names           map[NodeID]string
	// Table is the table of nodes, which must not be modified. Rows holds the name of each member's row, if it has one.
	Table NodeTable
	Rows  map[NodeID]string
	// Reassignments are the outstanding changes of names and roles.
	Reassignments Reassignments
	// RemovedNames holds the last names of the removed and the revoked members.
	RemovedNames map[NodeID]string
	// RevokedNames are the names of revoked nodes whose Node objects have not been deleted yet.
	RevokedNames []string
	// NextAddress is the number of the next address to assign; see AddressAt. It only increases. Both 0 and 1 mean that
	// none has been assigned.
	NextAddress uint64
	// Epoch is nil until the first attempt to initialise the Kubernetes cluster starts.
	Epoch *Epoch
	// RoleGenerations has an entry for every node whose role has ever changed.
	RoleGenerations map[NodeID]RoleGeneration
	// Replacement is the membership change in progress, or nil.
	Replacement *Replacement
	// Tiebreaker is the third voter of a two-master site, or nil.
	Tiebreaker *Tiebreaker
	// Restore is the most recent snapshot restore, or nil.
	Restore *Restore
	// Requests holds the pending membership requests.
	Requests map[NodeID]Request
}

// ReadState builds the State from the ledger. If some records cannot be read, it returns an error that names them,
// together with the rest of the state.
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

// Input is the planner's input.
type Input struct {
	State State
	// Health has an entry for every member that is watched, Self included.
	Health map[NodeID]Health
	// ObservedFor is how long Self has been the coordinator (or, for explanations, how long it has watched its peers),
	// on its monotonic clock. No node is considered unreachable for longer than that, so an inherited observation never
	// causes a replacement.
	ObservedFor time.Duration
	// Self is the observer, which is always considered alive.
	Self NodeID
	// Bindings describes, by node name, a local volume or CSI driver that depends on that name. It is nil if unknown.
	Bindings map[string]string
	// DueFor is how long the coordinator has seen the same [Reassignments.Due]. It restarts when the site becomes a
	// master short.
	DueFor time.Duration
	// MasterTaints are the taints that every master has, as KEY[=VALUE]:EFFECT.
	MasterTaints []string
}

// Absence returns the condition for the member with this ID and health, which is not alive.
func (h Health) Absence(id NodeID) condition.Condition {
	if h.ShutDown {
		return condition.NodeShutDown.New("node", id)
	}
	return condition.NodeUnreachable.New("duration", h.DeadFor)
}

// DeadFor returns how long the observer has seen a member as unreachable, or 0 if it is alive or was never observed.
func (in Input) DeadFor(id NodeID) time.Duration {
	h, observed := in.Health[id]
	if id == in.Self || !observed || h.Alive {
		return 0
	}
	return min(h.DeadFor, in.ObservedFor)
}

// IsAlive reports whether the observer sees a member as alive. Self is always alive.
func (in Input) IsAlive(id NodeID) bool { return id == in.Self || in.Health[id].Alive }

// Clone returns a copy that Apply may change.
func (s State) Clone() State {
	s.FoundingMasters = slices.Clone(s.FoundingMasters)
	s.Members = slices.Clone(s.Members)
	s.Roles = cloneMap(s.Roles)
	s.Addresses = cloneMap(s.Addresses)
	s.Names = cloneMap(s.Names)
	s.Rows = cloneMap(s.Rows)
	s.RemovedNames = cloneMap(s.RemovedNames)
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

// IsReplacingMaster reports whether a replacement that involves a master is in progress. It ignores the removal of a
// worker, which affects no other node.
func (s State) IsReplacingMaster() bool {
	r := s.Replacement
	if r == nil {
		return false
	}
	return r.Successor != "" || r.Survivor != "" || !s.CountsAsWorker(r.Old)
}

// IsMasterShort reports whether a vacancy has cost the site its fault tolerance. An even number of masters adds a point of
// failure unless they have a tiebreaker, and one of two is alone.
func (s State) IsMasterShort() bool {
	masters, wanted := len(s.Voters()), s.Policy.MasterCount()
	isUnbalanced := masters%2 == 0 && !s.Tiebreaker.IsAssigned()
	return masters < wanted && (isUnbalanced || wanted == 2)
}

// CountsAsWorker reports whether a node is a worker, or has no role and is not one of the initial masters.
func (s State) CountsAsWorker(id NodeID) bool {
	role := s.Roles[id]
	return role == Worker || (role == None && !slices.Contains(s.FoundingMasters, id))
}

// HasJustJoined reports whether a member has enrolled so recently that gossip may not know it yet.
func (s State) HasJustJoined(id NodeID, h Health) bool {
	isNew := s.Roles[id] == None && s.CountsAsWorker(id)
	return isNew && h.NoFacts && h.DeadFor < time.Minute
}

// Member returns a current or removed member.
func (s State) Member(id NodeID) (Member, bool) {
	i := slices.IndexFunc(s.Members, func(m Member) bool { return m.ID == id })
	if i < 0 {
		return Member{}, false
	}
	return s.Members[i], true
}

// IsMember reports whether a node is a member and was not removed. Decisions apply only to such nodes.
func (s State) IsMember(id NodeID) bool {
	m, known := s.Member(id)
	return known && !m.Removed
}

// ActiveMembers returns the members that were not removed, in join order.
func (s State) ActiveMembers() []Member {
	members := slices.DeleteFunc(slices.Clone(s.Members), func(m Member) bool { return m.Removed })
	slices.SortFunc(members, func(a, b Member) int {
		return cmp.Or(cmp.Compare(a.JoinIndex, b.JoinIndex), cmp.Compare(a.ID, b.ID))
	})
	return members
}

// Masters returns the members with a master role, in join order.
func (s State) Masters() []NodeID {
	var all []NodeID
	for _, m := range s.ActiveMembers() {
		if s.Roles[m.ID].IsMaster() {
			all = append(all, m.ID)
		}
	}
	return all
}

// LeavesVotersFirst reports whether a master must leave the ledger's voters now, before it is removed from the site. A
// removed node stops voting at once, which would cost the other of two masters its quorum unless the witness responds.
func (s State) LeavesVotersFirst(id NodeID) bool {
	r, isDue := s.replacementAt(id, StepRemoved)
	isRemoved := isDue && r.RemoveNode && s.Roles[id].IsMaster()
	return isRemoved && len(s.Masters()) == 2
}

// Voters returns the desired ledger voters: the masters, and the initial masters that have no role yet.
func (s State) Voters() []NodeID {
	all := slices.DeleteFunc(s.Masters(), s.LeavesVotersFirst)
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
