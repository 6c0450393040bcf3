package site

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/k3s/skew"
	"github.com/muster-edge/muster/p2p/membership"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/planner"
	"github.com/muster-edge/muster/roles/rollout"
)

// simulation runs a site in virtual time. The snapshots and both planners are real. It models the machines, etcd and the
// controllers that execute decisions, each of which takes one step per tick. All online nodes see the same ledger and
// facts.
type simulation struct {
	decodedView // the ledger
	now         time.Time
	machines    []*machine
	watcher     *Watcher
	leaderSince time.Time // zero without quorum
	timers      rollout.StepTimers

	etcdMinor       int  // the K3s version that corresponds to the cluster's; it never falls
	tiebreakerVotes bool // in the ledger
	// The ends of the outages.
	witnessUpAt, gateOpensAt, windowOpensAt time.Time

	shortSince time.Time // when the site became a master short
	trace      []string
	violation  error // the first
}

type machine struct {
	membership.Member
	id        roles.NodeID
	facts     Facts     // as last published
	startsAt  time.Time // when it is powered on again
	isLost    bool      // it never is
	isVoter   bool      // of the ledger
	isBehind  bool      // the other master has continued with the witness alone
	isRunning bool      // its K3s
	drainsAt  time.Time // when its pods allow a drain
	joinsAt   time.Time // when it can join etcd

	image, previous rollout.Image
	staged          string
	generation      int  // of its Kubernetes data
	wasReady        bool // with that data
	etcdMember      string

	// The fences of the last leases under which it has drained, left the cluster, and made its change.
	drained, left, applied uint64
	changingSince          time.Time // the start of a lease for a reassignment, until the node rejoins or stops
}

func (m *machine) isOnline() bool { return m.Status == membership.Alive }

func imageWithK3s(minor int) rollout.Image {
	version := fmt.Sprint("v", minor)
	return rollout.Image{Digest: "sha256:" + version, Version: version, K3s: skew.Version{Minor: minor, Patch: 2, Build: 1}}
}

var (
	oldImage, newImage = imageWithK3s(36), imageWithK3s(37)
	simulationStart    = time.Date(2027, 1, 4, 0, 0, 0, 0, time.UTC)
)

// newSimulation returns a healthy site. Its nodes have the IDs A, B, …, and the first ones are the masters.
func newSimulation(masters, workers int) *simulation {
	s := &simulation{now: simulationStart, etcdMinor: oldImage.K3s.Minor}
	s.peers = map[roles.NodeID]peer.ID{}
	s.rollout = rollout.Apply(s.rollout, rollout.Start{Target: oldImage})
	s.state = roles.State{
		Policy: roles.DefaultPolicy(), Table: roles.NodeTable{},
		Epoch: &roles.Epoch{N: 1, Init: "A", CAHash: "ca", Formed: true},
	}.Clone()
	policy := &s.state.Policy
	policy.HA, policy.AdditionalMasters = true, masters-1
	policy.Range, policy.Witness = roles.DefaultMeshRanges[0], "witness1-key@witness:7000"
	for i := range masters + workers {
		m := &machine{image: oldImage, isRunning: true, wasReady: true}
		m.Member = membership.Member{ID: peer.ID([]byte{byte(9 + i)}), Status: membership.Alive, Since: s.now} // 9 is A in base 58
		m.id = NodeID(m.ID)
		name, role := string(rune('a'+i)), roles.Worker
		if i < masters {
			role, m.isVoter, m.etcdMember = roles.MasterHA, true, name
		}
		s.machines, s.peers[m.id] = append(s.machines, m), m.ID
		s.state.Members = append(s.state.Members, roles.Member{ID: m.id, Hostname: name})
		s.state.Roles[m.id], s.state.Names[m.id], s.state.Table[name] = role, name, roles.Row{ID: m.id}
		s.state.Addresses[m.id], _ = roles.AddressAt(policy.Range, uint64(i+1))
	}
	return s
}

func (s *simulation) log(id roles.NodeID, format string, args ...any) {
	s.trace = append(s.trace, fmt.Sprintf("%4.0fm %-1s %s", s.now.Sub(simulationStart).Minutes(), id, fmt.Sprintf(format, args...)))
}

func (s *simulation) machine(id roles.NodeID) *machine { return s.machines[id[0]-'A'] }

func (s *simulation) isWitnessUp() bool { return !s.now.Before(s.witnessUpAt) }

// hasQuorum reports whether most voters are up, not counting the machine without, which may be nil.
func (s *simulation) hasQuorum(without *machine, hasTiebreaker bool, vote func(*machine) (isVoter, isUp bool)) bool {
	voters, up := 0, 0
	for _, m := range s.machines {
		if isVoter, isUp := vote(m); isVoter {
			if voters++; isUp && m != without {
				up++
			}
		}
	}
	if hasTiebreaker {
		if voters++; s.isWitnessUp() {
			up++
		}
	}
	return up > voters/2
}

func ledgerVote(m *machine) (isVoter, isUp bool) { return m.isVoter, m.isOnline() && !m.isBehind }
func etcdVote(m *machine) (isVoter, isUp bool)   { return m.etcdMember != "", m.isRunning && !m.isBehind }

func (s *simulation) hasLedgerQuorum(without *machine) bool {
	return s.hasQuorum(without, s.tiebreakerVotes, ledgerVote)
}

func (s *simulation) hasEtcdQuorum(without *machine) bool {
	return s.hasQuorum(without, s.tiebreaker().EtcdMember != "", etcdVote)
}

func (s *simulation) tiebreaker() roles.Tiebreaker {
	return *cmp.Or(s.state.Tiebreaker, &roles.Tiebreaker{})
}

func (s *simulation) isServing(id roles.NodeID) bool {
	m := s.machine(id)
	return m.isRunning && m.etcdMember != "" && s.hasEtcdQuorum(nil)
}

// runFor advances the time by d, in longer steps while nothing happens. It reports whether anything did.
func (s *simulation) runFor(d time.Duration) bool {
	end, first, step := s.now.Add(d), len(s.trace), time.Minute
	for s.now.Before(end) && s.violation == nil {
		before := len(s.trace)
		s.tick(min(step, end.Sub(s.now)))
		if step = min(2*step, 8*time.Minute); len(s.trace) > before {
			step = time.Minute
		}
	}
	return len(s.trace) > first
}

func (s *simulation) tick(elapsed time.Duration) {
	s.now = s.now.Add(elapsed)
	for _, m := range s.machines {
		if !m.isOnline() && !m.isLost && !s.now.Before(m.startsAt) {
			m.Status, m.Since = membership.Alive, s.now
			s.log(m.id, "is online")
		}
	}
	isCurrentVoter := func(m *machine) bool { return m.isVoter && m.isOnline() && !m.isBehind }
	for _, m := range s.machines {
		if m.isOnline() && slices.ContainsFunc(s.machines, isCurrentVoter) {
			m.isBehind = false
		} else if m.isVoter && s.tiebreakerVotes && s.hasLedgerQuorum(nil) {
			m.isBehind = true
		}
	}
	for _, m := range s.machines {
		if m.isOnline() {
			s.publish(m)
		}
	}
	if !slices.ContainsFunc(s.machines, (*machine).isOnline) {
		s.watcher = nil
		return
	}
	s.elect()
	if s.hasLedgerQuorum(nil) {
		s.coordinate(elapsed)
	}
	view := s.rolloutInput()
	for _, m := range s.machines {
		if m.isOnline() {
			progress := rollout.MachineProgress(view, string(m.id))
			s.runK3s(m, progress)
			s.runRestarts(m, progress)
		}
	}
	if s.hasLedgerQuorum(nil) {
		s.runTiebreaker()
		s.runReplacement()
		s.reconcileVoters()
	}
}

func (s *simulation) publish(m *machine) {
	isMaster, isServing, t := s.state.Roles[m.id].IsMaster(), s.isServing(m.id), s.tiebreaker()
	isReady := isServing || (m.isRunning && !isMaster && s.hasEtcdQuorum(nil))
	if isReady != m.facts.Ready {
		s.log(m.id, "Ready: %t", isReady)
	}
	m.wasReady = m.wasReady || isReady
	f := Facts{Ready: isReady, Phase: api.PhaseInstalling, Image: m.image.Digest, CompletedFence: m.facts.CompletedFence}
	f.Passive = SlotFacts{Image: m.previous.Digest, K3s: m.previous.K3s, Good: true}
	f.Rollout.K3s, f.Rollout.Staged = m.image.K3s, m.staged
	f.Kubernetes = KubernetesFacts{Serving: isServing, NodeReady: isReady, Stopped: !m.isRunning, RoleGeneration: m.generation}
	if isReady {
		f.Phase, f.CompletedFence = api.PhaseRunning, m.applied
	} else if m.wasReady {
		f.Phase = api.PhaseUnready
	}
	if s.state.Reassignments.Due.ID == m.id {
		f.RestartRequest.Kind = rollout.KindReassignment
	}
	if isMaster && s.isWitnessUp() {
		f.Witness.Checksum = WitnessChecksum(s.state.Policy.Witness)
		if s.tiebreakerVotes && t.Serves(m.id) {
			f.Witness.Tiebreaker = t.N
		}
	}
	for _, o := range s.machines {
		if isServing && o.etcdMember != "" {
			member := EtcdFacts{ID: o.etcdMember, Host: s.state.Addresses[o.id].String(), Reachable: o.isRunning}
			f.Kubernetes.Etcd = append(f.Kubernetes.Etcd, member)
		}
	}
	if isServing && t.EtcdMember != "" {
		f.Kubernetes.Etcd = append(f.Kubernetes.Etcd, EtcdFacts{ID: t.EtcdMember, Host: "127.0.0.1"})
	}
	if !isServing && m.wasReady {
		for _, last := range m.facts.Kubernetes.Etcd {
			last.Reachable = false
			f.Kubernetes.Etcd = append(f.Kubernetes.Etcd, last)
		}
	}
	m.facts = f
}

// elect chooses the node whose snapshots count: the coordinator, or any online node if there is none.
func (s *simulation) elect() {
	if s.watcher == nil {
		s.watcher = NewWatcher("", nil, nil, nil, true)
		s.watcher.startedAt = s.now
	}
	var candidates []peer.ID
	for _, m := range s.machines {
		if m.isOnline() && (m.isVoter || !s.hasLedgerQuorum(nil)) {
			candidates = append(candidates, m.ID)
		}
	}
	if !slices.Contains(candidates, s.watcher.self) {
		s.watcher.self, s.leaderSince = candidates[0], time.Time{}
	}
	if !s.hasLedgerQuorum(nil) {
		s.leaderSince = time.Time{}
	} else if s.leaderSince.IsZero() {
		s.leaderSince, s.timers = s.now, rollout.StepTimers{}
		s.log(NodeID(s.watcher.self), "is the coordinator")
	}
	s.observe()
}

// observe takes a new snapshot.
func (s *simulation) observe() {
	inputs := snapshotInputs{leaderSince: s.leaderSince}
	var members []membership.Member
	facts := map[peer.ID]*Facts{}
	for _, m := range s.machines {
		members, facts[m.ID] = append(members, m.Member), &m.facts
		if m.isVoter && !s.leaderSince.IsZero() {
			inputs.voters = append(inputs.voters, m.ID)
		}
	}
	factsOf := func(id peer.ID) (Facts, bool) { return *facts[id], true }
	s.watcher.last = s.watcher.deriveSnapshot(&s.decodedView, inputs, members, factsOf, s.now)
	if !s.state.IsMasterShort() {
		s.shortSince = time.Time{}
	} else if s.shortSince.IsZero() {
		s.shortSince = s.now
	}
}

func (s *simulation) plan() planner.Plan {
	in := s.watcher.last.Input(s.now)
	in.Bindings = map[string]string{}
	return planner.Next(in)
}

func (s *simulation) rolloutInput() rollout.Input {
	in := s.watcher.last.Rollout(s.now)
	in.Timers = s.timers
	if s.now.Before(s.gateOpensAt) {
		in.Gate = closedGate
	}
	if s.now.Before(s.windowOpensAt) {
		in.Window = rollout.Window{Days: []time.Weekday{s.now.AddDate(0, 0, 3).Weekday()}, Length: time.Hour}
	}
	return in
}

// coordinate runs both planners.
func (s *simulation) coordinate(elapsed time.Duration) {
	if batch := s.plan().FirstBatch(s.state); len(batch) > 0 {
		for _, d := range batch {
			s.commit(d)
		}
		s.observe()
	}
	in := s.rolloutInput()
	s.timers.Advance(in, min(elapsed, s.now.Sub(s.leaderSince)))
	if plan := rollout.Next(in); len(plan) > 0 {
		s.commitRollout(plan...)
		s.observe()
	}
}

func (s *simulation) commit(d roles.Decision) {
	id, description := d.Describe(s.state)
	if r, is := d.(roles.Reassignments); is {
		description = fmt.Sprintf("due: %v, pending: %v, blocked: %v", r.Due, r.Pending, r.Blocked.Codes())
	}
	s.log(id, "%s", description)
	next := roles.Apply(s.state, d)
	s.checkDecision(d, next)
	s.state = next
}

func (s *simulation) commitRollout(plan ...rollout.Decision) {
	for _, d := range plan {
		s.log("", "%s", d.Describe(func(id string) string { return id }))
	}
	s.rollout = rollout.Apply(s.rollout, plan...)
}

func (s *simulation) powerOff(m *machine, d time.Duration) {
	if m.isOnline() {
		m.Status, m.Since, m.isRunning = membership.Dead, s.now, false
		m.changingSince = time.Time{}
	}
	if at := s.now.Add(d); at.After(m.startsAt) {
		m.startsAt = at
	}
}

// runK3s models the node's Kubernetes controller, and etcd's rules for a new member.
func (s *simulation) runK3s(m *machine, progress rollout.Progress) {
	canStart, _ := roles.CanStart(s.state, m.id)
	awaitsImage := progress.Step == rollout.CatchingUp && m.image.K3s != s.rollout.Target.K3s
	isMemberDown := func(o *machine) bool { return o.etcdMember != "" && !o.isRunning }
	switch generation := s.state.RoleGenerations[m.id].N; {
	case m.generation < generation:
		m.generation, m.isRunning, m.wasReady = generation, false, false
		s.log(m.id, "wipes its data")
	case m.isRunning != canStart && (m.isRunning || !awaitsImage):
		m.isRunning = canStart
		s.log(m.id, "K3s runs: %t", canStart)
	case !m.isRunning, m.etcdMember != "", !s.state.Roles[m.id].IsMaster(), s.now.Before(m.joinsAt):
	case s.hasEtcdQuorum(nil) && !slices.ContainsFunc(s.machines, isMemberDown) && m.image.K3s.Minor >= s.etcdMinor:
		m.etcdMember = fmt.Sprintf("%x", len(s.trace))
		s.log(m.id, "joins etcd")
	}
	isOldMember := func(o *machine) bool { return o.etcdMember != "" && o.image.K3s == oldImage.K3s }
	if s.hasEtcdQuorum(nil) && !slices.ContainsFunc(s.machines, isOldMember) {
		s.etcdMinor = newImage.K3s.Minor
	}
}

// runRestarts models the node's restart controller and its downloads.
func (s *simulation) runRestarts(m *machine, progress rollout.Progress) {
	lease, isDue := s.rollout.Leases[string(m.id)], s.state.Reassignments.Due.ID == m.id
	isChanging := isDue || s.state.Replacement.Stops(m.id) || s.state.RoleGenerations[m.id].IsPending()
	isUpgrade := lease.Kind == rollout.KindUpgrade
	needsImage := progress.Step == rollout.Staging || progress.Step == rollout.CatchingUp
	switch {
	case needsImage && m.staged != progress.Image.Digest:
		m.staged = progress.Image.Digest
		s.log(m.id, "has staged %s", progress.Image.Version)
	case progress.Step == rollout.CatchingUp:
		s.reboot(m, progress.Image)
	case lease.Fence == 0, lease.Fence == m.applied:
	case lease.Started && isUpgrade:
		m.applied = lease.Fence
		s.reboot(m, lease.Image())
	case lease.Started && !isChanging && m.facts.Ready:
		m.applied, m.changingSince = lease.Fence, time.Time{}
		s.log(m.id, "is uncordoned")
	case lease.Started, s.state.IsReplacingMaster(), !isUpgrade && !isDue, s.now.Before(m.drainsAt):
	case m.drained != lease.Fence:
		m.drained = lease.Fence
		s.log(m.id, "has drained")
	case s.hasLedgerQuorum(nil) && !s.leaderSince.IsZero():
		s.checkLeaseStart(m, lease)
		s.commitRollout(rollout.BeginRestart{ID: string(m.id), Fence: lease.Fence})
	}
}

func (s *simulation) reboot(m *machine, image rollout.Image) {
	s.log(m.id, "reboots into %s", image.Version)
	m.previous, m.image, m.staged = m.image, image, ""
	s.powerOff(m, 2*time.Minute)
}

// runReplacement models the removal of nodes from the cluster.
func (s *simulation) runReplacement() {
	if r := s.state.Replacement; r != nil && r.Step == roles.StepRemove && !s.machine(r.Old).isRunning {
		old := s.machine(r.Old)
		canReset := r.Survivor != "" && s.machine(r.Survivor).isRunning && s.tiebreaker().EtcdMember == ""
		switch {
		case s.hasEtcdQuorum(nil) && !r.Started:
			s.commit(roles.BeginRemoval{Old: r.Old})
		case s.hasEtcdQuorum(nil):
			old.etcdMember = ""
			s.commit(roles.AdvanceReplacement{Old: r.Old})
		case canReset && old.etcdMember != "":
			old.etcdMember = ""
			s.log(r.Survivor, "resets etcd")
		}
	}
	for _, m := range s.machines {
		generation := s.state.RoleGenerations[m.id]
		hasWiped := generation.IsPending() && m.facts.Kubernetes.RoleGeneration == generation.N
		if !hasWiped || s.state.Replacement.Stops(m.id) || !s.hasEtcdQuorum(nil) {
			continue
		}
		if m.etcdMember = ""; !s.state.Roles[m.id].IsMaster() || !s.state.IsAwaitingTiebreaker() {
			generation.Cleared, generation.FormerName = generation.N, ""
			s.state.RoleGenerations[m.id] = generation
			s.log(m.id, "may join")
		}
	}
}

// runTiebreaker models the tiebreaker's controller.
func (s *simulation) runTiebreaker() {
	t, masters := s.tiebreaker(), s.state.Masters()
	isThirdVoter := func(id roles.NodeID) bool { return !t.Serves(id) && s.machine(id).isVoter && s.isServing(id) }
	isMissing := func(id roles.NodeID) bool { return !s.isServing(id) && !s.state.RoleGenerations[id].IsPending() }
	canAdvance := s.isWitnessUp() && !slices.ContainsFunc(masters, s.state.Replacement.Stops)
	blocksShrinking := s.state.Policy.MasterCount() == 1 && !s.isWitnessUp()
	switch {
	case !t.IsAssigned() && s.state.NeedsTiebreaker() && canAdvance:
		t = roles.Tiebreaker{N: t.N + 1, Masters: [2]roles.NodeID(masters), Witness: s.state.Policy.Witness}
	case t.HasLeftEtcd() && !s.tiebreakerVotes:
		t = roles.Tiebreaker{N: t.N}
	case t.Retiring && s.hasEtcdQuorum(nil) && s.hasQuorum(nil, false, etcdVote):
		t.EtcdMember = ""
	case !t.IsAssigned(), t.Retiring:
	case s.state.HasFormerTiebreaker(), blocksShrinking, slices.ContainsFunc(masters, isThirdVoter):
		t.Retiring = true
	case s.tiebreakerVotes && canAdvance && !slices.ContainsFunc(masters, isMissing):
		t.EtcdMember, t.Joined = "f", true
	}
	if t != s.tiebreaker() {
		s.state.Tiebreaker = &t
		s.log("", "tiebreaker %v: in etcd: %t, retiring: %t", t.Masters, t.EtcdMember != "", t.Retiring)
	}
}

// reconcileVoters makes each change of the ledger's voters that keeps its quorum.
func (s *simulation) reconcileVoters() {
	set := func(id roles.NodeID, votes *bool, wanted bool) {
		if *votes == wanted {
			return
		}
		if *votes = wanted; s.hasLedgerQuorum(nil) {
			s.log(id, "votes: %t", wanted)
		} else {
			*votes = !wanted
		}
	}
	t := s.tiebreaker()
	set("W", &s.tiebreakerVotes, t.IsAssigned() && !t.HasLeftEtcd())
	for _, m := range s.machines {
		mayJoin := m.isOnline() && !s.state.IsAwaitingTiebreaker()
		set(m.id, &m.isVoter, slices.Contains(s.state.Voters(), m.id) && (m.isVoter || mayJoin))
	}
}
