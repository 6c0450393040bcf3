package planner

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// simNode is one node of a simulated site: what is true about it, whoever knows.
type simNode struct {
	Candidate
	up          bool
	partitioned bool         // up, but the others do not hear it
	ledgerCopy  *roles.State // of the ledger, as old as the cut; nil: up to date
	ready       bool
	caHash      string
	data        roles.DataVersion // of Kubernetes, Epoch 0: none
	lease       bool
	volumes     bool // pods keep data on its disk
	corrupt     bool // are its data of Kubernetes
	voter       bool
	listed      []string // members of etcd, when its own last answered
}

// simulation is a site in virtual time: machines, the ledger's state, and one coordinator with its own observations.
// The transcripts and the property tests both drive it.
type simulation struct {
	now         time.Duration
	nodes       map[roles.NodeID]*simNode
	state       *roles.State // nil: not founded
	coordinator roles.NodeID
	leaderSince time.Duration                  // when the coordinator took office
	observed    map[roles.NodeID]bool          // of whom the coordinator has facts
	lastSeen    map[roles.NodeID]time.Duration // when the coordinator saw the machine change
	joined      uint64
	etcd        map[string]roles.NodeID        // members by ID
	members     int                            // of etcd that there ever were
	silent      map[roles.NodeID]time.Duration // when the coordinator saw all others' etcd fall silent
}

func newSimulation() *simulation {
	return &simulation{
		etcd: map[string]roles.NodeID{}, nodes: map[roles.NodeID]*simNode{}, observed: map[roles.NodeID]bool{},
		lastSeen: map[roles.NodeID]time.Duration{},
		silent:   map[roles.NodeID]time.Duration{},
	}
}

func (s *simulation) powerOn(c Candidate) *simNode {
	m := &simNode{Candidate: c, up: true}
	s.nodes[c.ID] = m
	s.observe(c.ID)
	return m
}

func (s *simulation) setUp(id roles.NodeID, up bool) {
	m := s.nodes[id]
	if m.up != up {
		m.up = up
		m.ready = m.ready && up
		s.observe(id)
	}
}

// networkConflictReason takes a machine from the network; its copy of the ledger stays as it is.
func (s *simulation) isolate(id roles.NodeID) {
	m := s.nodes[id]
	if !m.partitioned {
		copied := s.state.Clone()
		m.partitioned, m.ledgerCopy = true, &copied
		s.observe(id)
	}
}

func (s *simulation) rejoin(id roles.NodeID) {
	m := s.nodes[id]
	if m.partitioned {
		m.partitioned, m.ledgerCopy = false, nil
		s.observe(id)
	}
}

// seenBy returns the ledger as a machine knows it.
func (s *simulation) seenBy(id roles.NodeID) roles.State {
	if copied := s.nodes[id].ledgerCopy; copied != nil {
		return *copied
	}
	return *s.state
}

// observe is the coordinator noticing a change of a machine.
func (s *simulation) observe(id roles.NodeID) {
	s.lastSeen[id] = s.now
	if m := s.nodes[id]; m.up && !m.partitioned {
		s.observed[id] = true
	}
}

// becomeLeader makes another node the coordinator. Observations do not travel: it counts everybody from now.
func (s *simulation) becomeLeader(id roles.NodeID) {
	s.coordinator, s.leaderSince = id, s.now
	for _, other := range s.ids() {
		s.lastSeen[other] = s.now
	}
}

func (s *simulation) ids() []roles.NodeID { return slices.Sorted(maps.Keys(s.nodes)) }

func (s *simulation) upIDs() []roles.NodeID {
	return slices.DeleteFunc(s.ids(), func(id roles.NodeID) bool { return !s.nodes[id].up })
}

func (s *simulation) visible() []Candidate {
	var candidates []Candidate
	for _, id := range s.upIDs() {
		candidates = append(candidates, s.nodes[id].Candidate)
	}
	return candidates
}

// found makes the record of a founding the first entry of the ledger.
func (s *simulation) found(f Founding) {
	s.joined++
	s.state = &roles.State{Policy: f.Policy, FoundingMasters: f.Masters}
	for _, id := range f.Founders {
		s.enrol(id)
	}
	s.becomeLeader(f.Masters[0])
}

func (s *simulation) enrol(id roles.NodeID) {
	c := s.nodes[id].Candidate
	s.state.Members = append(s.state.Members,
		roles.Member{ID: id, Hostname: c.Hostname, StaticRole: c.StaticRole, JoinIndex: s.joined, Approved: true})
}

// input is what the coordinator knows now.
func (s *simulation) input() roles.Input {
	in := roles.Input{
		State: s.state.Clone(), Health: map[roles.NodeID]roles.Health{}, ObservedFor: s.now - s.leaderSince, Self: s.coordinator,
	}
	for id, m := range s.nodes {
		h := roles.Health{Alive: m.up && !m.partitioned, NoFacts: !s.observed[id]}
		if s.observed[id] {
			h.K8sReady, h.CAHash, h.Conflict, h.LANs = m.ready, m.caHash, m.Conflict, m.LANs
			h.Stopped = !m.ready
		}
		h.HoldsLease, h.Voter, h.HasVolumes, h.Corrupt = m.lease, m.voter, m.volumes, m.corrupt
		member := s.memberOf(id)
		switch {
		case member == "":
		case s.isEtcdServing():
			h.EtcdMember, h.EtcdServing, h.EtcdDead = member, s.isServing(id), !s.isServing(id)
			if h.EtcdDead {
				h.EtcdDeadFor = s.now - s.lastSeen[id]
			}
		case s.anyLists(member):
			h.EtcdMember = member
		}
		if member != "" && h.Alive && s.observed[id] {
			h.EtcdVoters = len(m.listed) + s.tiebreakerVotes()
		}
		h.EtcdPeersDownFor = s.etcdPeersDownFor(id)
		if h.Alive {
			h.AliveFor = s.now - s.lastSeen[id]
		} else {
			h.DeadFor = s.now - s.lastSeen[id]
		}
		in.Health[id] = h
	}
	return in
}

// corrupt takes the data of a master's Kubernetes, which never starts with them again.
func (s *simulation) corrupt(id roles.NodeID) {
	s.nodes[id].corrupt, s.nodes[id].ready = true, false
}

// wipe has a node wipe if it must, and says why.
func (s *simulation) wipe(id roles.NodeID, state roles.State) (bool, condition.Condition) {
	m := s.nodes[id]
	must, reason := roles.MustWipe(state, id, m.data)
	if must {
		m.data, m.ready, m.corrupt = roles.DataVersion{}, false, false
	}
	return must, reason
}

// etcdPeersDownFor is for how long the coordinator has seen no other etcd than a machine's answer.
func (s *simulation) etcdPeersDownFor(id roles.NodeID) time.Duration {
	for _, owner := range s.etcd {
		if owner != id && s.isEtcdServing() && s.isServing(owner) {
			delete(s.silent, id)
			return 0
		}
	}
	if _, known := s.silent[id]; !known {
		s.silent[id] = s.now
	}
	return s.now - s.silent[id]
}

func (s *simulation) inService(id roles.NodeID) bool {
	return s.nodes[id].up && !s.nodes[id].partitioned
}

func (s *simulation) memberOf(id roles.NodeID) string {
	for member, owner := range s.etcd {
		if owner == id {
			return member
		}
	}
	return ""
}

// isServing tells whether a machine's etcd answers: it has one only while its Kubernetes runs.
func (s *simulation) isServing(id roles.NodeID) bool { return s.inService(id) && s.nodes[id].ready }

// isEtcdServing tells whether a majority of etcd's members is there.
func (s *simulation) isEtcdServing() bool {
	serving := 0
	for _, owner := range s.etcd {
		if s.isServing(owner) {
			serving++
		}
	}
	if serving > 0 && s.tiebreakerVotes() == 1 { // it goes with a machine that serves, if who keeps it is there
		if storeNode := s.state.Tiebreaker.StoreNode; storeNode == "" || s.inService(storeNode) {
			serving++
		}
	}
	return serving > (len(s.etcd)+s.tiebreakerVotes())/2
}

// tiebreakerVotes is 1 where etcd has a third member without data.
func (s *simulation) tiebreakerVotes() int {
	if s.state.Tiebreaker != nil && s.state.Tiebreaker.EtcdMember != "" {
		return 1
	}
	return 0
}

// allServing tells whether the etcd of all these masters answers.
func (s *simulation) allServing(masters []roles.NodeID) bool {
	return s.isEtcdServing() && !slices.ContainsFunc(masters, func(id roles.NodeID) bool {
		return !s.isServing(id) || s.memberOf(id) == ""
	})
}

// syncTiebreaker is the coordinator that gives two masters their third vote.
func (s *simulation) syncTiebreaker() {
	if s.state.Tiebreaker == nil {
		return
	}
	next := s.state.Clone()
	switch masters := next.Masters(); {
	case !next.NeedsTiebreaker():
		if s.tiebreakerVotes() == 0 || s.allServing(masters) {
			next.Tiebreaker = &roles.Tiebreaker{N: next.Tiebreaker.N}
		}
	case !next.Tiebreaker.IsAssigned():
	case len(masters) >= 2 && s.allServing(slices.DeleteFunc(masters, next.IsWaitingForTiebreaker)):
		next.Tiebreaker.Stored, next.Tiebreaker.EtcdMember = true, "f"
	default:
		next.Tiebreaker.Stored = true
	}
	s.state = &next
}

// joinEtcd is a master that starts with its data or without.
func (s *simulation) joinEtcd(id roles.NodeID) {
	migrating := s.state.IsMigratingToEtcd() && s.state.CAHash() != ""
	if (s.state.HasEtcd() || migrating) && s.memberOf(id) == "" && (len(s.etcd) == 0 || s.isEtcdServing()) {
		s.members++
		s.etcd[fmt.Sprintf("%x", s.members)] = id
		s.nodes[id].listed = nil
	}
	s.listEtcd()
}

// listEtcd is every server that looks who is in its etcd.
func (s *simulation) listEtcd() {
	if !s.isEtcdServing() {
		return
	}
	for _, owner := range s.etcd {
		if s.isServing(owner) {
			s.nodes[owner].listed = slices.Sorted(maps.Keys(s.etcd))
		}
	}
}

// anyLists tells whether a live server had a member in its etcd when that last answered.
func (s *simulation) anyLists(member string) bool {
	return slices.ContainsFunc(s.ids(), func(id roles.NodeID) bool {
		return s.inService(id) && s.memberOf(id) != "" && slices.Contains(s.nodes[id].listed, member)
	})
}

// execute is a master that does what the replacement says, as it was when the master looked. It
// reports whether it could.
func (s *simulation) execute(r roles.Replacement) bool {
	if m := s.nodes[r.Old]; r.Step != roles.StepRemove || s.inService(r.Old) && m.ready {
		return false
	}
	if s.state.HasEtcd() && len(s.etcd) > 0 && !s.isEtcdServing() && !s.forceNewCluster(r) {
		return false
	}
	if !r.Started {
		s.apply(roles.BeginRemoval{Old: r.Old})
		return false
	}
	if member := s.memberOf(r.Old); member != "" && member != r.EtcdMember {
		s.apply(roles.SetEtcdMember{Old: r.Old, EtcdMember: member})
		return false
	}
	delete(s.etcd, r.EtcdMember)
	s.listEtcd()
	s.apply(roles.AdvanceReplacement{Old: r.Old})
	return true
}

// forceNewCluster is the survivor of two that makes etcd its own, if its own list says that they were two.
func (s *simulation) forceNewCluster(r roles.Replacement) bool {
	if r.Survivor == "" || !s.isServing(r.Survivor) || s.memberOf(r.Survivor) == "" {
		return false
	}
	listed := s.nodes[r.Survivor].listed
	return len(listed) == 2 && s.tiebreakerVotes() == 0 && slices.Contains(listed, r.EtcdMember)
}

// clear is a master that forgets what the nodes were that have wiped.
func (s *simulation) clear() {
	s.syncTiebreaker()
	for id, m := range s.nodes {
		m.voter = s.inService(id) && s.state.Roles[id].IsMaster() // the voters follow the masters
	}
	for id, generation := range s.state.RoleGenerations {
		m := s.nodes[id]
		if generation.Cleared < generation.N && s.inService(id) &&
			(m.data.Epoch == 0 || m.data.RoleGeneration == generation.N) && !m.ready {
			if member := s.memberOf(id); member != "" {
				if !s.isEtcdServing() {
					continue
				}
				delete(s.etcd, member)
			}
			if s.state.IsWaitingForTiebreaker(id) {
				continue
			}
			next := s.state.Clone()
			next.RoleGenerations[id] = roles.RoleGeneration{N: generation.N, Cleared: generation.N}
			s.state = &next
		}
	}
}

// recover is an operator's way out of a lost majority: the decisions and etcd go on with one master. Those that are
// lost are workers, and the others begin anew beside it.
func (s *simulation) recover(id roles.NodeID) {
	next := s.state.Clone()
	next.Replacement = nil
	next.Epoch.Formed = false
	for _, m := range next.ActiveMembers() {
		if m.ID == id || !next.Roles[m.ID].IsMaster() {
			continue
		}
		if !s.inService(m.ID) {
			next.Roles[m.ID] = roles.Worker
		}
		generation := next.RoleGenerations[m.ID]
		generation.N++ // a recovery has the cluster forget nobody before it has a CA
		if next.CAHash() == "" {
			generation.Cleared = generation.N
		}
		next.RoleGenerations[m.ID] = generation
		s.nodes[m.ID].ready = false
	}
	s.state = &next
	maps.DeleteFunc(s.etcd, func(_ string, owner roles.NodeID) bool { return owner != id })
	s.listEtcd()
	s.becomeLeader(id)
}

// request leaves a request in the ledger.
func (s *simulation) request(id roles.NodeID, request roles.Request) {
	next := s.state.Clone()
	next.Requests[id] = request
	s.state = &next
}

func (s *simulation) apply(decisions ...roles.Decision) {
	for _, d := range decisions {
		next := roles.Apply(*s.state, d)
		s.state = &next
	}
}

// commitCA is the init master's compare-and-set: it holds for the epoch that it initialised, and once.
func (s *simulation) commitCA(id roles.NodeID, epoch int, hash string) error {
	switch current := s.state.Epoch; {
	case current == nil || current.N != epoch || current.Init != id:
		return fmt.Errorf("%s may not commit a CA hash for epoch %d", id, epoch)
	case current.CAHash != "":
		return fmt.Errorf("epoch %d has a CA hash", epoch)
	}
	if m, _ := s.state.Member(id); m.Removed {
		return fmt.Errorf("%s is no member", id)
	}
	next := s.state.Clone()
	next.Epoch.CAHash = hash
	s.state = &next
	return nil
}

func (s *simulation) remove(id roles.NodeID) {
	next := s.state.Clone()
	for i := range next.Members {
		if next.Members[i].ID == id {
			next.Members[i].Removed = true
		}
	}
	s.state = &next
}

// revoke is the one transaction that throws a node out: what it was goes with it, but for its address.
func (s *simulation) revoke(id roles.NodeID) {
	next := s.state.Clone()
	next.Members = slices.DeleteFunc(next.Members, func(m roles.Member) bool { return m.ID == id })
	delete(next.Roles, id)
	delete(next.Names, id)
	delete(next.RoleGenerations, id)
	s.state = &next
}

// roster lists the members in the order of their addresses.
func (s *simulation) roster() []roles.Member {
	members := slices.Clone(s.state.Members)
	slices.SortStableFunc(members, func(a, b roles.Member) int {
		byAddress := func(m roles.Member) netip.Addr { return s.state.Addresses[m.ID] }
		if a, b := byAddress(a), byAddress(b); a.IsValid() != b.IsValid() {
			if a.IsValid() {
				return -1
			}
			return 1
		}
		return cmp.Or(byAddress(a).Compare(byAddress(b)), cmp.Compare(a.ID, b.ID))
	})
	return members
}
