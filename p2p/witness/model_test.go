package witness_test

import (
	cryptorand "crypto/rand"
	"fmt"
	"io"
	"log"
	"math/rand"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/muster-edge/muster/p2p/witness"
)

// The simulation has two real etcd Raft nodes, each with a proxy, and one vote state. Messages are lost, delayed,
// duplicated and reordered. Machines, proxies and the vote store restart, and links are partitioned.

// tiebreakerID is the voter without a log.
const tiebreakerID = 3

// tick is the simulated clocks' step. The election timeout is ten ticks, as in etcd.
const tick = 100 * time.Millisecond

// masters are the names of machines 1 and 2 at the witness.
var masters = [2]string{"1", "2"}

// steps is about 8 minutes of simulated time.
const steps = 20_000

func TestWitnessModel_KeepsAcknowledgedWrites(t *testing.T) { histories(t, 0, 30) }

func TestLongWitnessModel_KeepsAcknowledgedWrites(t *testing.T) { histories(t, 1000, 400) }

func histories(t *testing.T, first int64, count int) {
	var commits, alone, together, yields int
	for seed := first; seed < first+int64(count); seed++ {
		w, err := history(seed, ruleNone)
		require.NoError(t, err, "history %d", seed)
		require.NoError(t, w.checkRecovery(), "history %d", seed)
		commits, alone, together = commits+w.commits, alone+w.alone, together+w.together
		yields += w.yields
	}
	t.Logf("%d histories, %d commits; a master continued alone %d times, and the other rejoined %d times and yielded %d times",
		count, commits, alone, together, yields)
	require.Positive(t, yields)
	require.Greater(t, commits, 500*count)
	require.Greater(t, alone, 2*count)
	require.Greater(t, together, 2*count)
}

func TestWitnessModel_NeedsEverySafetyRule(t *testing.T) {
	// Start with a seed that is known to fail. If it no longer does, try others.
	for broken, first := range map[rule]int64{
		ruleAckReplicatedOnly: 0, ruleProofBeforeRejoin: 0, ruleSoloPersists: 10,
		ruleVoteForInSyncOnly: 1, ruleRejectStale: 135, ruleLeaseForReads: 23,
	} {
		t.Run(string(broken), func(t *testing.T) {
			for seed := first; seed < first+1000; seed++ {
				if _, err := history(seed, broken); err != nil {
					t.Logf("without the rule, in history %d: %v", seed, err)
					return
				}
			}
			t.Fatal("no history failed without this rule: either it is unnecessary, or the model misses the failure")
		})
	}
}

// A malicious witness sends arbitrary responses. While both machines are up and connected, it can make them
// exchange the leadership, but cannot cause a lost write.
func TestWitnessModel_ToleratesMaliciousWitnessWhileConnected(t *testing.T) {
	responses := func(calm int) (commits int, err error) {
		for seed := int64(0); seed < 20 && err == nil; seed++ {
			var w *simulation
			w, err = seeded(seed, ruleNone, func(w *simulation) error {
				w.pace, w.calm = 8, calm
				if err := w.runSteps(0, steps/10); err != nil { // until a leader is elected
					return err
				}
				w.hostile = true
				return w.runSteps(steps/10, steps)
			})
			commits += w.commits
		}
		return commits, err
	}
	commits, err := responses(steps)
	require.NoError(t, err)
	t.Logf("%d commits", commits)
	_, err = responses(0)
	t.Logf("while machines are offline: %v", err)
	require.Error(t, err, "docs/explanation/threat-model.md documents this attack, so the model must find it")
}

type simulation struct {
	*rand.Rand
	broken   rule
	hostile  bool // the witness is malicious
	reverted bool // the witness has forgotten a part of its state, and may not know

	now         int
	voteState   witness.VoteState
	leaseHolder string
	leaseExpiry int
	machines    map[uint64]*machine
	net         []func()
	delayed     map[int][]func() // messages that arrive after their timeout, by arrival time
	cut         bool             // the machines are partitioned
	blind       map[uint64]bool  // machines that cannot reach the witness
	calm        int              // steps left without new faults or repairs
	pace        int              // messages delivered per step
	lag         int              // one in lag messages to or from the witness is delayed

	committed []raftpb.Entry    // by index
	reads     map[string]uint64 // the commit index when each read was requested
	changed   bool              // since the last checkInvariants

	commits, alone, together, yields int
}

type machine struct {
	id        uint64
	disk      *raft.MemoryStorage
	node      *raft.RawNode
	up        bool
	proxy     *witness.Proxy
	startedAt int // offset of its clock, which is unrelated to the others
	applied   uint64
}

// history runs a simulation, which is deterministic for a seed.
func history(seed int64, broken rule) (*simulation, error) {
	return seeded(seed, broken, (*simulation).run)
}

func seeded(seed int64, broken rule, run func(*simulation) error) (*simulation, error) {
	rng, reader := rand.New(rand.NewSource(seed)), cryptorand.Reader
	cryptorand.Reader = rng // Raft draws its election timeouts from it
	defer func() { cryptorand.Reader = reader }()
	w := newSimulation(rng, broken)
	return w, run(w)
}

func newSimulation(rng *rand.Rand, broken rule) *simulation {
	w := &simulation{
		Rand: rng, broken: broken, machines: map[uint64]*machine{}, blind: map[uint64]bool{},
		delayed: map[int][]func(){}, committed: make([]raftpb.Entry, 2), reads: map[string]uint64{},
		voteState: witness.NewVoteState(masters),
	}
	w.pace, w.lag = 1+w.Intn(3), 3+w.Intn(30)
	for id := uint64(1); id <= 2; id++ {
		m := &machine{id: id, disk: raft.NewMemoryStorage(), applied: 1}
		_ = m.disk.ApplySnapshot(raftpb.Snapshot{Metadata: raftpb.SnapshotMetadata{
			Index: 1, Term: 1, ConfState: raftpb.ConfState{Voters: []uint64{1, 2, tiebreakerID}},
		}}) // in-memory storage does not fail
		_ = m.disk.SetHardState(raftpb.HardState{Term: 1, Commit: 1})
		w.machines[id] = m
		w.start(m)
	}
	return w
}

func (w *simulation) run() error { return w.runSteps(0, steps) }

// checkRecovery heals all faults, and checks that both machines catch up within a few minutes.
func (w *simulation) checkRecovery() error {
	w.heal(steps / 4)
	w.pace = 8 // otherwise some runs send messages faster than they deliver them
	before := w.commits
	if err := w.runSteps(steps, steps+steps/4); err != nil {
		return err
	}
	if w.commits < before+100 || w.voteState.Votes[witness.LogEtcd].Solo {
		return fmt.Errorf("stuck: %d commits, %+v", w.commits-before, w.voteState)
	}
	return nil
}

func (w *simulation) runSteps(from, to int) error {
	for i := from; i < to; i++ {
		w.step(i)
		for id := uint64(1); id <= 2; id++ {
			if err := w.ready(w.machines[id]); err != nil {
				return fmt.Errorf("step %d: %w", i, err)
			}
		}
		if err := w.checkInvariants(); err != nil {
			return fmt.Errorf("step %d: %w", i, err)
		}
	}
	return nil
}

func (w *simulation) step(i int) {
	m := w.machines[uint64(1+w.Intn(2))]
	r := w.Intn(1000)
	if w.calm > 0 {
		w.calm--
		r = min(r, 969)
	} else if r >= 970 {
		w.calm = w.Intn(300)
	}
	switch {
	case r < 250:
		w.tick()
	case r < 340:
		if m.up {
			_ = m.node.Propose(fmt.Append(nil, i)) // may be dropped if m is not the leader
		}
	case r < 360:
		if m.up {
			w.reads[fmt.Sprint(m.id, "/", i)] = w.last()
			m.node.ReadIndex(fmt.Append(nil, m.id, "/", i))
		}
	case r < 970:
		for range w.pace {
			w.deliver()
		}
	case r < 976:
		w.cut = !w.cut
	case r < 980:
		w.blind[m.id] = !w.blind[m.id]
	case r < 984: // the machine's cable is unplugged
		w.cut, w.blind[m.id] = true, true
	case r < 988:
		if m.up = !m.up; m.up {
			w.start(m)
		}
	case r < 990: // the proxy restarts
		if m.up {
			w.pollProxy(m)
		}
	case r < 992: // the vote store restarts, and withholds the vote for a whole lease
		w.leaseHolder, w.leaseExpiry = "unknown", w.now+int(witness.LeaseDuration/tick)
	default:
		w.heal(w.Intn(1000))
	}
}

// heal removes all faults for calm steps.
func (w *simulation) heal(calm int) {
	w.cut, w.blind, w.calm = false, map[uint64]bool{}, calm
	for id := uint64(1); id <= 2; id++ {
		if o := w.machines[id]; !o.up {
			o.up = true
			w.start(o)
		}
	}
}

func (w *simulation) tick() {
	w.now++
	for id := uint64(1); id <= 2; id++ {
		if o := w.machines[id]; o.up {
			o.node.Tick()
			if req, ok := o.proxy.Next(w.clock(o)); ok {
				w.sendRequest(o, req)
			}
			if o.proxy.ShouldYield(w.clock(o)) {
				w.yields++
				o.node.TransferLeader(3 - id)
			}
		}
	}
	for _, f := range w.delayed[w.now] {
		f()
	}
	delete(w.delayed, w.now)
}

// later queues a message, which may be dropped or duplicated.
func (w *simulation) later(f func()) {
	switch w.Intn(30) {
	case 0:
		return
	case 1:
		w.net = append(w.net, f)
	}
	w.net = append(w.net, f)
}

// muchLater is like later, but sometimes delays a message beyond its timeout.
func (w *simulation) muchLater(f func()) {
	if w.Intn(w.lag) > 0 {
		w.later(f)
		return
	}
	at := w.now + 1 + w.Intn(80)
	w.delayed[at] = append(w.delayed[at], f)
}

// deliver delivers one message, usually the oldest.
func (w *simulation) deliver() {
	if len(w.net) == 0 {
		return
	}
	if w.Intn(4) == 0 {
		k := w.Intn(min(len(w.net), 20))
		w.net[0], w.net[k] = w.net[k], w.net[0]
	}
	f := w.net[0]
	w.net = w.net[1:]
	f()
}

func (w *simulation) clock(m *machine) time.Time {
	return time.Unix(0, 0).Add(time.Duration(m.startedAt+w.now) * tick)
}

func (w *simulation) start(m *machine) {
	node, err := raft.NewRawNode(&raft.Config{
		ID: m.id, ElectionTick: 10, HeartbeatTick: 1, Storage: m.disk, MaxSizePerMsg: 1 << 20, MaxInflightMsgs: 64,
		CheckQuorum: true, PreVote: true, Applied: m.applied, Logger: discardLogger,
	})
	if err != nil {
		panic(err)
	}
	m.node, m.up, m.startedAt = node, true, 1000*(1+w.Intn(5))
	w.pollProxy(m)
}

func (w *simulation) pollProxy(m *machine) {
	m.proxy = witness.NewProxy(witness.LogEtcd, masters[m.id-1], func() bool {
		o := w.machines[3-m.id]
		mine, _ := m.disk.LastIndex()
		other, _ := o.disk.LastIndex()
		return o.up && !w.cut && other+10 > mine
	})
}

// sendAsTiebreaker sends a message from the third voter to the local voter.
func (w *simulation) sendAsTiebreaker(m *machine, r raftpb.Message) {
	node := m.node
	r.From, r.To = tiebreakerID, m.id
	w.net = append(w.net, func() {
		if m.up && m.node == node {
			_ = node.Step(r) // Raft drops messages that it rejects
		}
	})
}

func (w *simulation) acknowledge(m *machine) {
	if !m.proxy.IsLeader() {
		return
	}
	index := m.proxy.AckIndex()
	if w.broken == ruleAckReplicatedOnly {
		index, _ = m.disk.LastIndex()
	}
	w.sendAsTiebreaker(m, raftpb.Message{Type: raftpb.MsgAppResp, Term: m.proxy.Term(), Index: index})
}

// receiveAsTiebreaker handles a message to the third voter.
func (w *simulation) receiveAsTiebreaker(m *machine, msg raftpb.Message) {
	switch msg.Type {
	case raftpb.MsgPreVote, raftpb.MsgVote:
		w.sendRequest(m, m.proxy.Campaign(msg.Term, msg.Type == raftpb.MsgPreVote))
		return
	case raftpb.MsgHeartbeat, raftpb.MsgApp, raftpb.MsgSnap:
	default:
		return
	}
	now := w.clock(m)
	committed, last := msg.Commit, msg.Index+uint64(len(msg.Entries))
	if msg.Type == raftpb.MsgSnap {
		last = msg.Snapshot.Metadata.Index
		committed = last
	}
	switch {
	case !m.proxy.ObserveLeader(now, msg.Term, committed): // the leader soon steps down
	case msg.Type != raftpb.MsgHeartbeat:
		m.proxy.ObserveEntries(now, last)
		w.acknowledge(m)
	case m.proxy.HasLease(now) || w.broken == ruleLeaseForReads:
		w.sendAsTiebreaker(m, raftpb.Message{Type: raftpb.MsgHeartbeatResp, Term: msg.Term, Context: msg.Context})
	}
}

// sendRequest sends a request to the vote store, and delivers its response.
func (w *simulation) sendRequest(m *machine, req witness.PendingRequest) {
	proxy := m.proxy
	if w.blind[m.id] {
		return
	}
	w.muchLater(func() {
		a := w.handleRequest(req.Request)
		if w.blind[m.id] {
			return
		}
		w.muchLater(func() {
			if m.proxy != proxy || !m.up {
				return
			}
			if req, ok := proxy.HandleResponse(w.clock(m), req, a); ok {
				w.sendRequest(m, req)
			}
			switch {
			case req.Op == witness.OpVote && a.Granted:
				w.sendAsTiebreaker(m, raftpb.Message{Type: raftpb.MsgVoteResp, Term: req.Term})
			case req.Op == witness.OpPreVote && a.Granted:
				w.sendAsTiebreaker(m, raftpb.Message{Type: raftpb.MsgPreVoteResp, Term: req.Term})
			case req.Op == witness.OpEnterSolo || req.Op == witness.OpExitSolo:
				w.acknowledge(m)
			}
		})
	})
}

func (w *simulation) handleRequest(req witness.Request) witness.Response {
	if w.hostile {
		return w.forgeResponse(req)
	}
	before := w.voteState
	next, granted := applyWithout(w.broken, before, req, w.now < w.leaseExpiry && w.leaseHolder != req.From)
	w.voteState, w.changed = next, w.changed || next != before
	if granted {
		switch req.Op {
		case witness.OpLead:
			w.leaseHolder, w.leaseExpiry = req.From, w.now+int(witness.LeaseDuration/tick)
		case witness.OpEnterSolo:
			if !before.Votes[req.Log].Solo {
				w.alone++
			}
		case witness.OpExitSolo:
			w.together++
		}
	}
	return witness.Response{Granted: granted, VoteState: next}
}

func (w *simulation) forgeResponse(req witness.Request) witness.Response {
	anyone := func() string { return [...]string{"", masters[0], masters[1]}[w.Intn(3)] }
	forged := witness.VoteState{Revision: req.Revision + uint64(w.Intn(2)), Masters: masters, InSync: [2]string{anyone(), anyone()}}
	forged.Votes[req.Log] = witness.Vote{Term: req.Term + uint64(w.Intn(40)/39), For: anyone(), Solo: w.Intn(3) > 0}
	return witness.Response{Granted: w.Intn(2) == 0, VoteState: forged}
}

// ready processes a Raft node's Ready, and checks its reads and commits.
func (w *simulation) ready(m *machine) error {
	for m.up && m.node.HasReady() {
		rd := m.node.Ready()
		if !raft.IsEmptySnap(rd.Snapshot) {
			_ = m.disk.ApplySnapshot(rd.Snapshot)
		}
		_ = m.disk.Append(rd.Entries)
		if !raft.IsEmptyHardState(rd.HardState) {
			_ = m.disk.SetHardState(rd.HardState)
		}
		for _, msg := range rd.Messages {
			w.send(m, msg)
		}
		for _, read := range rd.ReadStates {
			if then := w.reads[string(read.RequestCtx)]; read.Index < then {
				return fmt.Errorf("machine %d answers a read as of entry %d; entry %d was acknowledged before", m.id, read.Index, then)
			}
		}
		w.changed = w.changed || len(rd.Entries) > 0 || len(rd.CommittedEntries) > 0
		for _, e := range rd.CommittedEntries {
			m.applied = e.Index
			if e.Index > w.last() {
				w.commits++
				w.committed = append(w.committed, e)
			}
			if was := w.committed[e.Index]; was.Term != e.Term || string(was.Data) != string(e.Data) {
				return fmt.Errorf("machine %d commits entry %d of term %d, which was of term %d", m.id, e.Index, e.Term, was.Term)
			}
		}
		m.node.Advance(rd)
	}
	return nil
}

// last returns the index of the last committed entry.
func (w *simulation) last() uint64 { return uint64(len(w.committed) - 1) }

// checkInvariants checks that every machine that is eligible for the third vote has all committed entries.
func (w *simulation) checkInvariants() error {
	isReliable := !w.hostile && !w.reverted && !w.voteState.Invalid
	if !w.changed || !isReliable {
		return nil
	}
	w.changed = false
	for id := uint64(1); id <= 2; id++ {
		if !w.voteState.IsInSync(masters[id-1]) {
			continue
		}
		// Two logs that agree on an entry agree on all earlier ones.
		if term, err := w.machines[id].disk.Term(w.last()); w.last() > 1 && (err != nil || term != w.committed[w.last()].Term) {
			return fmt.Errorf("machine %d may have the third vote, and lacks entry %d", id, w.last())
		}
	}
	return nil
}

func (w *simulation) send(m *machine, msg raftpb.Message) {
	if msg.To == tiebreakerID {
		proxy := m.proxy
		w.net = append(w.net, func() {
			if m.proxy == proxy && m.up {
				w.receiveAsTiebreaker(m, msg)
			}
		})
		return
	}
	if o := w.machines[msg.To]; !w.cut {
		w.later(func() {
			if o.up && !w.cut {
				_ = o.node.Step(msg)
			}
		})
	}
}

var discardLogger = &raft.DefaultLogger{Logger: log.New(io.Discard, "", 0)}
