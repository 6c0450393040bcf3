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

// simNode is the ground truth about one simulated node.
type simNode struct {
	Candidate
	up          bool
	partitioned bool         // up, but unreachable
	ledgerCopy  *roles.State // stale replica since the partition; nil if current
	ready       bool
	caHash      string
	data        roles.DataVersion // Epoch is 0 without Kubernetes data
	lease       bool
	volumes     bool     // pods keep data on its disk
	corrupt     bool     // its Kubernetes data is corrupt
	voter       bool     // of the ledger
	listed      []string // etcd members, as its own etcd last listed them
}

// simulation is a site in virtual time: machines, the ledger's state, and one coordinator with its own observations.
// The transcripts and the property tests both drive it.
type simulation struct {
	now          time.Duration
	nodes        map[roles.NodeID]*simNode
	state        *roles.State // nil: not founded
	coordinator  roles.NodeID
	leaderSince  time.Duration                  // when the coordinator became leader
	observed     map[roles.NodeID]bool          // nodes whose facts the coordinator has
	lastSeen     map[roles.NodeID]time.Duration // when the coordinator saw the machine change
	joined       uint64
	etcd         map[string]roles.NodeID        // members by ID
	members      int                            // total number of etcd members ever added
	silent       map[roles.NodeID]time.Duration // since when etcd is down on all other masters
	drained      roles.NodeID                   // the node that has started a lease for a reassignment
	windowClosed bool
	witnessDown  bool // as the controller sees it; an existing tiebreaker still votes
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

// isolate partitions a machine and freezes its replica.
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

// seenBy returns the state in a machine's replica.
func (s *simulation) seenBy(id roles.NodeID) roles.State {
	if copied := s.nodes[id].ledgerCopy; copied != nil {
		return *copied
	}
	return *s.state
}

// observe records that the coordinator has noticed a change of a machine.
func (s *simulation) observe(id roles.NodeID) {
	s.lastSeen[id] = s.now
	if m := s.nodes[id]; m.up && !m.partitioned {
		s.observed[id] = true
	}
}

// becomeLeader makes a node the coordinator. Observations are not inherited, so all timers restart.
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

// found commits a genesis record and enrols its founders, and then the other candidates.
func (s *simulation) found(f Founding) {
	s.joined++
	s.state = &roles.State{Policy: f.Policy, FoundingMasters: f.Masters}
	for _, id := range f.Founders {
		s.enrol(id)
	}
	eligible, _ := eligibleCandidates(s.visible())
	for _, c := range eligible {
		if !slices.Contains(f.Founders, c.ID) {
			s.joined++
			s.enrol(c.ID)
		}
	}
	for _, id := range f.Masters {
		s.nodes[id].voter = true
	}
	s.becomeLeader(f.Masters[0])
}

func (s *simulation) enrol(id roles.NodeID) {
	c := s.nodes[id].Candidate
	s.state.Members = append(s.state.Members,
		roles.Member{ID: id, Hostname: c.Hostname, StaticRole: c.StaticRole, JoinIndex: s.joined})
}

// input returns the coordinator's current view.
func (s *simulation) input() roles.Input {
	in := roles.Input{
		State: s.state.Clone(), Health: map[roles.NodeID]roles.Health{}, ObservedFor: s.now - s.leaderSince, Self: s.coordinator,
	}
	in.Bindings = map[string]string{}
	for id, m := range s.nodes {
		h := roles.Health{Alive: m.up && !m.partitioned, NoFacts: !s.observed[id]}
		if s.observed[id] {
			h.K8sReady, h.CAHash, h.Conflict, h.LANs = m.ready, m.caHash, m.Conflict, m.LANs
			h.Stopped, h.Addresses = !m.ready, m.Addresses
		}
		h.HoldsLease, h.Voter, h.HasVolumes, h.Corrupt = m.lease, m.voter, m.volumes, m.corrupt
		h.Drained, h.Installing = id == s.drained, s.state.Policy.Kubernetes && m.data.Epoch == 0
		h.WitnessReachable = h.Alive && s.state.Roles[id].IsMaster() && !s.witnessDown
		h.HoldsLease = h.HoldsLease || h.Drained
		if m.volumes {
			in.Bindings[cmp.Or(s.state.KubernetesName(id), s.state.RemovedNames[id])] = "a local volume"
		}
		if h.Alive && (m.ready || !s.state.Policy.Kubernetes) {
			h.ReadyFor = s.now - s.lastSeen[id]
		}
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

// corrupt corrupts a master's datastore, so that K3s cannot start with it again.
func (s *simulation) corrupt(id roles.NodeID) {
	s.nodes[id].corrupt, s.nodes[id].ready = true, false
}

// wipe wipes a node's data if required, and returns the reason.
func (s *simulation) wipe(id roles.NodeID, state roles.State) (bool, condition.Condition) {
	m := s.nodes[id]
	must, reason := roles.MustWipe(state, id, m.data)
	if must {
		m.data, m.ready, m.corrupt = roles.DataVersion{}, false, false
	}
	return must, reason
}

// etcdPeersDownFor returns how long the coordinator has seen no etcd respond other than that of id.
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

func (s *simulation) isOutOfService(id roles.NodeID) bool { return !s.inService(id) }

func (s *simulation) memberOf(id roles.NodeID) string {
	for member, owner := range s.etcd {
		if owner == id {
			return member
		}
	}
	return ""
}

// isServing reports whether a machine's etcd responds, which requires that K3s runs.
func (s *simulation) isServing(id roles.NodeID) bool { return s.inService(id) && s.nodes[id].ready }

// isEtcdServing reports whether etcd has quorum.
func (s *simulation) isEtcdServing() bool {
	serving := 0
	for _, owner := range s.etcd {
		if s.isServing(owner) {
			serving++
		}
	}
	if serving > 0 { // it runs on a serving master
		serving += s.tiebreakerVotes()
	}
	return serving > (len(s.etcd)+s.tiebreakerVotes())/2
}

// tiebreakerVotes returns 1 if etcd has a tiebreaker member, and otherwise 0.
func (s *simulation) tiebreakerVotes() int {
	if s.state.Tiebreaker != nil && s.state.Tiebreaker.EtcdMember != "" {
		return 1
	}
	return 0
}

// allServing reports whether etcd responds on all of these masters.
func (s *simulation) allServing(masters []roles.NodeID) bool {
	return s.isEtcdServing() && !slices.ContainsFunc(masters, func(id roles.NodeID) bool {
		return !s.isServing(id) || s.memberOf(id) == ""
	})
}

// hasQuorumWithoutTiebreaker reports whether most of etcd's masters serve, and most of the ledger's are reachable.
func (s *simulation) hasQuorumWithoutTiebreaker() (etcd, ledger bool) {
	serving, voters, live := 0, 0, 0
	for id, m := range s.nodes {
		if s.memberOf(id) != "" && s.isServing(id) {
			serving++
		}
		if m.voter {
			voters++
		}
		if m.voter && s.inService(id) {
			live++
		}
	}
	return serving > len(s.etcd)/2, live > voters/2
}

// stepTiebreaker simulates one step of the tiebreaker's controller, and describes it. It returns "" if none is due.
func (s *simulation) stepTiebreaker() (step string) {
	next := s.state.Clone()
	next.Tiebreaker = cmp.Or(next.Tiebreaker, &roles.Tiebreaker{})
	t, masters := next.Tiebreaker, next.Masters()
	etcdCanSpare, ledgerCanSpare := s.hasQuorumWithoutTiebreaker()
	isThirdVoter := func(id roles.NodeID) bool {
		return !t.Serves(id) && s.nodes[id].voter && (s.memberOf(id) != "" || !next.HasEtcd())
	}
	isWaiting := func(id roles.NodeID) bool { return next.RoleGenerations[id].IsPending() }
	canCreate := next.NeedsTiebreaker() && !s.witnessDown && !slices.ContainsFunc(masters, next.Replacement.Stops)
	isReplaced := canCreate && t.Witness != next.Policy.Witness && !slices.ContainsFunc(masters, s.isOutOfService)
	isResetDue := next.Replacement != nil && next.Replacement.Survivor != "" && next.Replacement.Step == roles.StepRemove
	switch {
	case !t.IsAssigned() && canCreate:
		*t = roles.Tiebreaker{N: t.N + 1, Masters: [2]roles.NodeID(masters), Witness: next.Policy.Witness}
		step = fmt.Sprintf("serves %v from %s", masters, t.WitnessAddress())
	case t.Retiring && t.EtcdMember != "" && etcdCanSpare:
		t.EtcdMember, step = "", "left etcd"
	case t.Retiring && t.EtcdMember == "" && ledgerCanSpare:
		*t, step = roles.Tiebreaker{N: t.N}, "is gone"
	case !t.IsAssigned(), t.Retiring:
		return ""
	case next.HasFormerTiebreaker(), isReplaced, next.Policy.MasterCount() == 1 && s.witnessDown, slices.ContainsFunc(masters, isThirdVoter):
		t.Retiring, step = true, "retires"
	case t.EtcdMember != "", !next.HasEtcd(), isResetDue, !s.allServing(slices.DeleteFunc(masters, isWaiting)):
		return ""
	default:
		t.EtcdMember, t.Joined, step = "f", true, "joined etcd"
	}
	s.state = &next
	return fmt.Sprintf("tiebreaker %d %s", t.N, step)
}

// syncTiebreaker performs all steps of the tiebreaker's controller that are due, and describes them.
func (s *simulation) syncTiebreaker() (steps []string) {
	s.dropVoters()
	for step := s.stepTiebreaker(); step != ""; step = s.stepTiebreaker() {
		steps = append(steps, step)
	}
	return steps
}

// dropVoters removes the former masters from the ledger's voters.
func (s *simulation) dropVoters() {
	for id, m := range s.nodes {
		m.voter = m.voter && slices.Contains(s.state.Voters(), id)
	}
}

// joinEtcd simulates a master's etcd starting, with or without existing data.
func (s *simulation) joinEtcd(id roles.NodeID) {
	migrating := s.state.IsMigratingToEtcd() && s.state.CAHash() != ""
	if (s.state.HasEtcd() || migrating) && s.memberOf(id) == "" && (len(s.etcd) == 0 || s.isEtcdServing()) {
		s.members++
		s.etcd[fmt.Sprintf("%x", s.members)] = id
		s.nodes[id].listed = nil
	}
	s.listEtcd()
}

// listEtcd refreshes the etcd member list on every serving master.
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

// anyLists reports whether a live master's last etcd member list includes member.
func (s *simulation) anyLists(member string) bool {
	return slices.ContainsFunc(s.ids(), func(id roles.NodeID) bool {
		return s.inService(id) && s.memberOf(id) != "" && slices.Contains(s.nodes[id].listed, member)
	})
}

// execute simulates a master that acts on a possibly stale replacement. It reports whether the removal completed.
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

// forceNewCluster reports whether the survivor may continue as a single-member etcd. Its own member list must show
// exactly two members.
func (s *simulation) forceNewCluster(r roles.Replacement) bool {
	if r.Survivor == "" || !s.isServing(r.Survivor) || s.memberOf(r.Survivor) == "" {
		return false
	}
	listed := s.nodes[r.Survivor].listed
	return len(listed) == 2 && s.tiebreakerVotes() == 0 && slices.Contains(listed, r.EtcdMember)
}

// clear simulates all of the coordinator's controllers other than the planner and the removal of a node.
func (s *simulation) clear() {
	s.syncTiebreaker()
	s.admit()
}

// admit makes the masters the ledger's voters, and deletes the old cluster state of nodes that have wiped their data.
func (s *simulation) admit() {
	s.dropVoters()
	for _, id := range s.state.Voters() {
		if m := s.nodes[id]; s.inService(id) && !s.state.IsAwaitingTiebreaker() {
			m.voter = true
		}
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
			if s.state.Roles[id].IsMaster() && s.state.IsAwaitingTiebreaker() {
				continue
			}
			next := s.state.Clone()
			generation.Cleared, generation.FormerName = generation.N, ""
			next.RoleGenerations[id] = generation
			s.state = &next
		}
	}
}

// recover simulates a disaster recovery: the ledger and etcd continue with one master. Lost masters become workers, and
// the others rejoin.
func (s *simulation) recover(id roles.NodeID) {
	next := s.state.Clone()
	next.Replacement = nil
	next.Epoch.Formed = false
	if next.Tiebreaker != nil {
		next.Tiebreaker = &roles.Tiebreaker{N: next.Tiebreaker.N}
	}
	for other, m := range s.nodes {
		m.voter = other == id
	}
	for _, m := range next.ActiveMembers() {
		if m.ID == id || !next.Roles[m.ID].IsMaster() {
			continue
		}
		if !s.inService(m.ID) {
			next.Roles[m.ID] = roles.Worker
		}
		generation := next.RoleGenerations[m.ID]
		generation.N++ // before there is a CA, nothing needs clearing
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

// request stores a request in the ledger.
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

// commitCA simulates the init master's compare-and-set, which succeeds once and only for its own epoch.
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

// revoke simulates the revocation transaction, which deletes a node's records except for its address.
func (s *simulation) revoke(id roles.NodeID) {
	next := s.state.Clone()
	next.Members = slices.DeleteFunc(next.Members, func(m roles.Member) bool { return m.ID == id })
	delete(next.Roles, id)
	delete(next.Names, id)
	delete(next.Rows, id)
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
