package planner

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/muster-edge/muster/roles"
)

// machine is one node of a simulated site: what is true about it, whoever knows.
type machine struct {
	Candidate
	up      bool
	cut     bool         // up, but the others do not hear it
	copy    *roles.State // of the ledger, as old as the cut; nil: up to date
	ready   bool
	caHash  string
	data    roles.Data // of Kubernetes, Epoch 0: none
	lease   bool
	volumes bool // pods keep data on its disk
	damaged bool // are its data of Kubernetes
	votes   bool
	listed  []string // members of etcd, when its own last answered
}

// simulation is a site in virtual time: machines, the ledger's state, and one coordinator with its own observations.
// The transcripts and the property tests both drive it.
type simulation struct {
	now         time.Duration
	machines    map[roles.NodeID]*machine
	state       *roles.State // nil: not founded
	coordinator roles.NodeID
	office      time.Duration                  // when the coordinator took office
	heard       map[roles.NodeID]bool          // of whom the coordinator has facts
	lastSeen    map[roles.NodeID]time.Duration // when the coordinator saw the machine change
	joined      uint64
	etcd        map[string]roles.NodeID        // members by ID
	members     int                            // of etcd that there ever were
	silent      map[roles.NodeID]time.Duration // when the coordinator saw all others' etcd fall silent
}

func newSimulation() *simulation {
	return &simulation{
		etcd: map[string]roles.NodeID{}, machines: map[roles.NodeID]*machine{}, heard: map[roles.NodeID]bool{},
		lastSeen: map[roles.NodeID]time.Duration{},
		silent:   map[roles.NodeID]time.Duration{},
	}
}

func (s *simulation) powerOn(c Candidate) *machine {
	m := &machine{Candidate: c, up: true}
	s.machines[c.ID] = m
	s.see(c.ID)
	return m
}

func (s *simulation) setUp(id roles.NodeID, up bool) {
	m := s.machines[id]
	if m.up != up {
		m.up = up
		m.ready = m.ready && up
		s.see(id)
	}
}

// cutOff takes a machine from the network; its copy of the ledger stays as it is.
func (s *simulation) cutOff(id roles.NodeID) {
	m := s.machines[id]
	if !m.cut {
		copied := s.state.Clone()
		m.cut, m.copy = true, &copied
		s.see(id)
	}
}

func (s *simulation) rejoin(id roles.NodeID) {
	m := s.machines[id]
	if m.cut {
		m.cut, m.copy = false, nil
		s.see(id)
	}
}

// seenBy returns the ledger as a machine knows it.
func (s *simulation) seenBy(id roles.NodeID) roles.State {
	if copied := s.machines[id].copy; copied != nil {
		return *copied
	}
	return *s.state
}

// see is the coordinator noticing a change of a machine.
func (s *simulation) see(id roles.NodeID) {
	s.lastSeen[id] = s.now
	if m := s.machines[id]; m.up && !m.cut {
		s.heard[id] = true
	}
}

// takeOffice makes another node the coordinator. Observations do not travel: it counts everybody from now.
func (s *simulation) takeOffice(id roles.NodeID) {
	s.coordinator, s.office = id, s.now
	for _, other := range s.ids() {
		s.lastSeen[other] = s.now
	}
}

func (s *simulation) ids() []roles.NodeID { return slices.Sorted(maps.Keys(s.machines)) }

func (s *simulation) upIDs() []roles.NodeID {
	return slices.DeleteFunc(s.ids(), func(id roles.NodeID) bool { return !s.machines[id].up })
}

func (s *simulation) visible() []Candidate {
	var candidates []Candidate
	for _, id := range s.upIDs() {
		candidates = append(candidates, s.machines[id].Candidate)
	}
	return candidates
}

// found makes the record of a founding the first entry of the ledger.
func (s *simulation) found(f Founding) {
	s.joined++
	s.state = &roles.State{Policy: f.Policy, Masters: f.Masters}
	for _, id := range f.Founders {
		s.enrol(id)
	}
	s.takeOffice(f.Masters[0])
}

func (s *simulation) enrol(id roles.NodeID) {
	c := s.machines[id].Candidate
	s.state.Members = append(s.state.Members,
		roles.Member{ID: id, Hostname: c.Hostname, StaticRole: c.StaticRole, Joined: s.joined, Approved: true})
}

// input is what the coordinator knows now.
func (s *simulation) input() roles.Input {
	in := roles.Input{
		State: s.state.Clone(), Health: map[roles.NodeID]roles.Health{}, Now: s.now - s.office, Self: s.coordinator,
	}
	for id, m := range s.machines {
		h := roles.Health{Alive: m.up && !m.cut, Unheard: !s.heard[id]}
		if s.heard[id] {
			h.K8sReady, h.CAHash, h.Conflict, h.LANs = m.ready, m.caHash, m.Conflict, m.LANs
			h.Stopped = !m.ready
		}
		h.HoldsLease, h.Votes, h.Volumes, h.Damaged = m.lease, m.votes, m.volumes, m.damaged
		member := s.memberOf(id)
		switch {
		case member == "":
		case s.etcdServes():
			h.EtcdMember, h.EtcdServing, h.EtcdDead = member, s.serves(id), !s.serves(id)
			if h.EtcdDead {
				h.EtcdDeadFor = s.now - s.lastSeen[id]
			}
		case s.anyLists(member):
			h.EtcdMember = member
		}
		if member != "" && h.Alive && s.heard[id] {
			h.EtcdVoters = len(m.listed) + s.thirds()
		}
		h.EtcdSilentFor = s.silence(id)
		if h.Alive {
			h.AliveFor = s.now - s.lastSeen[id]
		} else {
			h.DeadFor = s.now - s.lastSeen[id]
		}
		in.Health[id] = h
	}
	return in
}

// damage takes the data of a master's Kubernetes, which never starts with them again.
func (s *simulation) damage(id roles.NodeID) {
	s.machines[id].damaged, s.machines[id].ready = true, false
}

// wipe has a node wipe if it must, and says why.
func (s *simulation) wipe(id roles.NodeID, state roles.State) (bool, string) {
	m := s.machines[id]
	must, why := roles.MustWipe(state, id, m.data)
	if must {
		m.data, m.ready, m.damaged = roles.Data{}, false, false
	}
	return must, why
}

// silence is for how long the coordinator has seen no other etcd than a machine's answer.
func (s *simulation) silence(id roles.NodeID) time.Duration {
	for _, owner := range s.etcd {
		if owner != id && s.etcdServes() && s.serves(owner) {
			delete(s.silent, id)
			return 0
		}
	}
	if _, known := s.silent[id]; !known {
		s.silent[id] = s.now
	}
	return s.now - s.silent[id]
}

func (s *simulation) inService(id roles.NodeID) bool { return s.machines[id].up && !s.machines[id].cut }

func (s *simulation) memberOf(id roles.NodeID) string {
	for member, owner := range s.etcd {
		if owner == id {
			return member
		}
	}
	return ""
}

// serves tells whether a machine's etcd answers: it has one only while its Kubernetes runs.
func (s *simulation) serves(id roles.NodeID) bool { return s.inService(id) && s.machines[id].ready }

// etcdServes tells whether a majority of etcd's members is there.
func (s *simulation) etcdServes() bool {
	serving := 0
	for _, owner := range s.etcd {
		if s.serves(owner) {
			serving++
		}
	}
	if serving > 0 && s.thirds() == 1 { // it goes with a machine that serves, if who keeps it is there
		if keeper := s.state.ThirdVote.Keeper; keeper == "" || s.inService(keeper) {
			serving++
		}
	}
	return serving > (len(s.etcd)+s.thirds())/2
}

// thirds is 1 where etcd has a third member without data.
func (s *simulation) thirds() int {
	if s.state.ThirdVote != nil && s.state.ThirdVote.Member != "" {
		return 1
	}
	return 0
}

// allServe tells whether the etcd of all these masters answers.
func (s *simulation) allServe(masters []roles.NodeID) bool {
	return s.etcdServes() && !slices.ContainsFunc(masters, func(id roles.NodeID) bool {
		return !s.serves(id) || s.memberOf(id) == ""
	})
}

// vote is the coordinator that gives two masters their third vote.
func (s *simulation) vote() {
	if s.state.ThirdVote == nil {
		return
	}
	next := s.state.Clone()
	switch masters := next.Holders(); {
	case !next.WantsThirdVote():
		if s.thirds() == 0 || s.allServe(masters) {
			next.ThirdVote = &roles.ThirdVote{N: next.ThirdVote.N}
		}
	case !next.ThirdVote.Placed():
	case len(masters) >= 2 && s.allServe(slices.DeleteFunc(masters, next.AwaitsThirdVote)):
		next.ThirdVote.Kept, next.ThirdVote.Member = true, "f"
	default:
		next.ThirdVote.Kept = true
	}
	s.state = &next
}

// joinEtcd is a master that starts with its data or without.
func (s *simulation) joinEtcd(id roles.NodeID) {
	turns := s.state.LeavesSQLite() && s.state.CAHash() != ""
	if (s.state.HasEtcd() || turns) && s.memberOf(id) == "" && (len(s.etcd) == 0 || s.etcdServes()) {
		s.members++
		s.etcd[fmt.Sprintf("%x", s.members)] = id
		s.machines[id].listed = nil
	}
	s.listEtcd()
}

// listEtcd is every server that looks who is in its etcd.
func (s *simulation) listEtcd() {
	if !s.etcdServes() {
		return
	}
	for _, owner := range s.etcd {
		if s.serves(owner) {
			s.machines[owner].listed = slices.Sorted(maps.Keys(s.etcd))
		}
	}
}

// anyLists tells whether a live server had a member in its etcd when that last answered.
func (s *simulation) anyLists(member string) bool {
	return slices.ContainsFunc(s.ids(), func(id roles.NodeID) bool {
		return s.inService(id) && s.memberOf(id) != "" && slices.Contains(s.machines[id].listed, member)
	})
}

// execute is a master that does what the replacement says, as it was when the master looked. It
// reports whether it could.
func (s *simulation) execute(r roles.Replacement) bool {
	if m := s.machines[r.Old]; r.Step != roles.StepRemove || s.inService(r.Old) && m.ready {
		return false
	}
	if s.state.HasEtcd() && len(s.etcd) > 0 && !s.etcdServes() && !s.goOnAlone(r) {
		return false
	}
	if !r.Begun {
		s.apply(roles.BeginRemoval{Old: r.Old})
		return false
	}
	if member := s.memberOf(r.Old); member != "" && member != r.Member {
		s.apply(roles.NameMember{Old: r.Old, Member: member})
		return false
	}
	delete(s.etcd, r.Member)
	s.listEtcd()
	s.apply(roles.AdvanceReplacement{Old: r.Old})
	return true
}

// goOnAlone is the survivor of two that makes etcd its own, if its own list says that they were two.
func (s *simulation) goOnAlone(r roles.Replacement) bool {
	if r.Survivor == "" || !s.serves(r.Survivor) || s.memberOf(r.Survivor) == "" {
		return false
	}
	listed := s.machines[r.Survivor].listed
	return len(listed) == 2 && s.thirds() == 0 && slices.Contains(listed, r.Member)
}

// clear is a master that forgets what the nodes were that have wiped.
func (s *simulation) clear() {
	s.vote()
	for id, m := range s.machines {
		m.votes = s.inService(id) && s.state.Roles[id].IsMaster() // the voters follow the masters
	}
	for id, tenure := range s.state.Tenures {
		m := s.machines[id]
		if tenure.Cleared < tenure.N && s.inService(id) &&
			(m.data.Epoch == 0 || m.data.Tenure == tenure.N) && !m.ready {
			if member := s.memberOf(id); member != "" {
				if !s.etcdServes() {
					continue
				}
				delete(s.etcd, member)
			}
			if s.state.AwaitsThirdVote(id) {
				continue
			}
			next := s.state.Clone()
			next.Tenures[id] = roles.Tenure{N: tenure.N, Cleared: tenure.N}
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
	for _, m := range next.Live() {
		if m.ID == id || !next.Roles[m.ID].IsMaster() {
			continue
		}
		if !s.inService(m.ID) {
			next.Roles[m.ID] = roles.Worker
		}
		tenure := next.Tenures[m.ID]
		tenure.N++ // a recovery has the cluster forget nobody before it has a CA
		if next.CAHash() == "" {
			tenure.Cleared = tenure.N
		}
		next.Tenures[m.ID] = tenure
		s.machines[m.ID].ready = false
	}
	s.state = &next
	maps.DeleteFunc(s.etcd, func(_ string, owner roles.NodeID) bool { return owner != id })
	s.listEtcd()
	s.takeOffice(id)
}

// ask leaves a request in the ledger.
func (s *simulation) ask(id roles.NodeID, request roles.Request) {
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
	delete(next.Tenures, id)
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
