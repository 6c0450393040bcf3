package vip

import (
	"container/heap"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/muster-edge/muster/roles"
)

var (
	witness = roles.WitnessVoter(1)
	ready   = Fitness{Reach: ReachRouter, Service: ServiceApplications}
)

// sim runs masters and a witness in virtual time. It fails the test if two kernels have the address at once.
type sim struct {
	t        *testing.T
	name     string
	random   *rand.Rand
	now      time.Duration
	events   eventQueue
	machines []*machine

	// record is the ledger's current record. Each machine learns it within ledgerDelay.
	record      Config
	ledgerDelay time.Duration

	loss, duplication float64
	maxDelay          time.Duration
	witnessDelay      time.Duration
	blocked           map[[2]roles.NodeID]bool // by sender and recipient

	// moves lists the machines that assigned the address, in order.
	moves           []roles.NodeID
	witnessRequests int
}

// machine is a master, or the witness, and its kernel.
type machine struct {
	id          roles.NodeID
	rate        float64 // of its clock
	fitness     Fitness
	stored      Config // its copy of the ledger, which survives a restart
	lacksLedger bool   // it learns no further records

	node   *Node // nil on the witness
	voter  Voter // of the witness
	down   bool
	frozen []func() // what it processes when it resumes; nil unless it is frozen
	tickAt time.Time

	lease    Lease         // the last one that was applied
	probedAt time.Time     // when the probe for that lease ends
	assigned bool          // by the running agent
	until    time.Duration // when the kernel removes the address
}

const forever = time.Duration(1 << 62)

type event struct {
	at time.Duration
	do func()
}

type eventQueue []event

func (q eventQueue) Len() int           { return len(q) }
func (q eventQueue) Less(i, j int) bool { return q[i].at < q[j].at }
func (q eventQueue) Swap(i, j int)      { q[i], q[j] = q[j], q[i] }
func (q *eventQueue) Push(e any)        { *q = append(*q, e.(event)) }

func (q *eventQueue) Pop() any {
	last := (*q)[len(*q)-1]
	*q = (*q)[:len(*q)-1]
	return last
}

// newSim starts the masters, which are all candidates, and the witness.
func newSim(t *testing.T, seed uint64, masters, voters []roles.NodeID) *sim {
	s := &sim{
		t: t, name: fmt.Sprint("seed ", seed), random: rand.New(rand.NewPCG(seed, 0)), maxDelay: 2 * time.Millisecond,
		ledgerDelay: 100 * time.Millisecond, witnessDelay: 40 * time.Millisecond, blocked: map[[2]roles.NodeID]bool{},
		record: Config{VIP: roles.VIP{Voters: voters}, Version: 1, Candidates: masters},
	}
	for _, id := range append(slices.Clone(masters), witness) {
		m := &machine{id: id, rate: 1 + 0.05*float64(s.random.IntN(2)), fitness: ready, stored: s.record}
		s.machines = append(s.machines, m)
		s.start(m)
	}
	return s
}

func (s *sim) machine(id roles.NodeID) *machine {
	return s.machines[slices.IndexFunc(s.machines, func(m *machine) bool { return m.id == id })]
}

func (s *sim) clock(m *machine) time.Time {
	return time.Unix(1e9, 0).Add(time.Duration(float64(s.now) * m.rate))
}

func (s *sim) upTo(limit time.Duration) time.Duration {
	return time.Duration(s.random.Int64N(int64(limit) + 1))
}

func (s *sim) after(delay time.Duration, do func()) { heap.Push(&s.events, event{s.now + delay, do}) }

func (s *sim) run(duration time.Duration) {
	end := s.now + duration
	for len(s.events) > 0 && s.events[0].at <= end {
		e := heap.Pop(&s.events).(event)
		s.now = e.at
		e.do()
	}
	s.now = end
}

// holder returns the machine whose kernel has the address, or nil.
func (s *sim) holder() *machine {
	for _, m := range s.machines {
		if m.until > s.now {
			return m
		}
	}
	return nil
}

func (s *sim) start(m *machine) {
	m.down, m.frozen, m.lease, m.assigned, m.tickAt = false, nil, Lease{}, false, time.Time{}
	if m.id == witness {
		m.voter = NewVoter(s.clock(m))
		return
	}
	now := s.clock(m)
	m.node = NewNode(now, m.id, s.random.Uint64)
	m.node.Configure(now, m.stored, m.fitness)
	if m.until == forever {
		m.node.Resume(now)
		m.lease, m.assigned, m.probedAt = m.node.Lease(), true, now
	}
	s.step(m, func(time.Time) {})
}

func (s *sim) crash(m *machine)    { m.down, m.frozen = true, nil }
func (s *sim) powerOff(m *machine) { m.down, m.frozen, m.until = true, nil, 0 }

func (s *sim) stop(m *machine) {
	if m.node != nil && m.frozen == nil {
		s.step(m, m.node.Stop)
	}
	s.crash(m)
}

func (s *sim) freeze(m *machine) {
	if m.frozen == nil {
		m.frozen = []func(){}
	}
}

func (s *sim) thaw(m *machine) {
	pending := m.frozen
	m.frozen = nil
	s.random.Shuffle(len(pending), func(i, j int) { pending[i], pending[j] = pending[j], pending[i] })
	for _, do := range pending {
		do()
	}
}

func (s *sim) isolate(id roles.NodeID) {
	for _, other := range s.machines {
		s.blocked[[2]roles.NodeID{id, other.id}], s.blocked[[2]roles.NodeID{other.id, id}] = true, true
	}
}

func (s *sim) setFitness(m *machine, f Fitness) {
	m.fitness = f
	s.step(m, func(time.Time) {})
}

// setMasters changes the masters in every copy of the ledger.
func (s *sim) setMasters(masters []roles.NodeID) {
	s.record.Candidates = masters
	for _, m := range s.machines[:len(s.machines)-1] {
		m.stored.Candidates = masters
		s.setFitness(m, m.fitness)
	}
}

// commit changes the ledger's record.
func (s *sim) commit(record roles.VIP) {
	s.record.VIP = record
	s.record.Version++
	committed := s.record
	for _, m := range s.machines[:len(s.machines)-1] {
		s.after(s.upTo(s.ledgerDelay), func() {
			if committed.Version > m.stored.Version && !m.lacksLedger {
				m.stored.VIP, m.stored.Version = committed.VIP, committed.Version
				s.setFitness(m, m.fitness)
			}
		})
	}
}

// step calls a node as its agent would.
func (s *sim) step(m *machine, call func(now time.Time)) {
	switch {
	case m.down:
		return
	case m.frozen != nil:
		m.frozen = append(m.frozen, func() { s.step(m, call) })
		return
	}
	now := s.clock(m)
	if m.node == nil {
		call(now)
		return
	}
	m.node.Configure(now, m.stored, m.fitness)
	call(now)
	s.applyLease(m, now)
	for _, e := range m.node.TakeMessages() {
		s.send(m.id, e)
	}
	if m.node.IsSettled() && s.record.Next != nil && m.node.config.Version == s.record.Version {
		s.commit(roles.VIP{Voters: s.record.Next})
	}
	if next := m.node.NextTick(); !next.IsZero() && (next.Before(m.tickAt) || !m.tickAt.After(now)) {
		m.tickAt = later(next, now.Add(time.Microsecond))
		s.tickAt(m, m.tickAt)
	}
}

func (s *sim) tickAt(m *machine, at time.Time) {
	s.after(time.Duration(float64(at.Sub(s.clock(m)))/m.rate)+time.Microsecond, func() {
		s.step(m, func(now time.Time) { m.node.Tick(now) })
	})
}

// applyLease assigns or removes the address.
func (s *sim) applyLease(m *machine, now time.Time) {
	lease, last := m.node.Lease(), m.lease
	m.lease = lease
	if lease.Claim != last.Claim || !lease.IsHeld() {
		if m.assigned {
			m.assigned, m.until = false, 0
		}
		if m.probedAt = now.Add(ProbeDuration); lease.IsHeld() {
			s.tickAt(m, m.probedAt)
		}
	}
	if !lease.IsHeld() || now.Before(m.probedAt) {
		return
	}
	until := forever
	if !lease.Permanent {
		if until = s.now; lease.Lifetime(now) > 0 {
			until += time.Duration(float64(lease.Lifetime(now))*float64(time.Second)/m.rate) + maxKernelDelay
		}
		if m.until != forever {
			until = max(until, m.until)
		}
	}
	if until <= s.now {
		return
	}
	if other := s.holder(); other != nil && other != m {
		s.t.Fatalf("%s: at %s, %s and %s both have the address", s.name, s.now, other.id, m.id)
	}
	if !m.assigned {
		s.moves = append(s.moves, m.id)
	}
	m.assigned, m.until = true, until
}

func (s *sim) send(from roles.NodeID, e Envelope) {
	if e.To == witness {
		s.witnessRequests++
	}
	if s.blocked[[2]roles.NodeID{from, e.To}] || s.random.Float64() < s.loss {
		return
	}
	if s.random.Float64() < s.duplication {
		s.send(from, e)
	}
	to, delay := s.machine(e.To), s.upTo(s.maxDelay)
	if from == witness || e.To == witness {
		delay += s.witnessDelay
	}
	s.after(delay, func() {
		s.step(to, func(now time.Time) {
			if to.node != nil {
				to.node.Receive(now, from, e.Message)
				return
			}
			to.stored.Version = max(to.stored.Version, e.Version)
			if reply := to.voter.Handle(now, to.stored.Version, e.Message); e.Kind != Release {
				s.send(witness, Envelope{from, reply})
			}
		})
	})
}
