package vip

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/roles"
)

type ids = []roles.NodeID

// shapes are the sites in which any one master may fail.
var shapes = map[string]struct{ masters, voters ids }{
	"two masters and a witness": {ids{"a", "b"}, ids{"a", "b", witness}},
	"three masters":             {ids{"a", "b", "c"}, ids{"a", "b", "c"}},
	"five masters":              {ids{"a", "b", "c", "d", "e"}, ids{"a", "b", "c", "d", "e"}},
}

// forEachSite runs test on 50 sites of each shape, once the address is up.
func forEachSite(t *testing.T, test func(s *sim, holder *machine)) {
	for name, shape := range shapes {
		for seed := range uint64(50) {
			s := newSim(t, seed, shape.masters, shape.voters)
			s.name = name + ", " + s.name
			s.run(5*time.Second + s.upTo(time.Second))
			require.Len(t, s.moves, 1, s.name)
			test(s, s.holder())
		}
	}
}

// requireMovesWithin asserts that one other master takes the address from holder in time.
func (s *sim) requireMovesWithin(limit time.Duration, holder *machine) {
	s.t.Helper()
	s.run(limit)
	require.Len(s.t, s.moves, 2, s.name)
	require.NotNil(s.t, s.holder(), s.name)
	require.NotEqual(s.t, holder.id, s.holder().id, s.name)
}

// requireStays asserts that the address is on its holder without interruption for this long.
func (s *sim) requireStays(duration time.Duration) {
	s.t.Helper()
	holder, moves := s.holder(), len(s.moves)
	for end := s.now + duration; s.now < end; {
		s.run(50 * time.Millisecond)
		if s.holder() != holder || holder == nil || len(s.moves) != moves {
			s.t.Fatalf("%s: the address moved or disappeared at %s", s.name, s.now)
		}
	}
}

// injectFault makes one random change.
func (s *sim) injectFault(voterSets []ids) {
	m, other := s.machines[s.random.IntN(len(s.machines))], s.machines[s.random.IntN(len(s.machines))]
	if holder := s.holder(); holder != nil && s.random.IntN(2) == 0 {
		m = holder
	}
	restart := func() { s.after(s.upTo(4*time.Second), func() { s.crash(m); s.start(m) }) }
	switch s.random.IntN(12) {
	case 0:
		s.crash(m)
		restart()
	case 1:
		s.powerOff(m)
		restart()
	case 2:
		s.stop(m)
		restart()
	case 3:
		s.freeze(m)
		s.after(s.upTo(6*time.Second), func() { s.thaw(m) })
	case 4:
		s.isolate(m.id)
	case 5:
		s.blocked[[2]roles.NodeID{m.id, other.id}] = true
	case 6:
		s.blocked[[2]roles.NodeID{other.id, m.id}] = true
	case 7:
		clear(s.blocked)
	case 8:
		s.loss, s.duplication = 0.3*s.random.Float64(), 0.2*s.random.Float64()
		s.maxDelay = []time.Duration{time.Millisecond, 200 * time.Millisecond, 3 * time.Second}[s.random.IntN(3)]
	case 9:
		if m.id != witness {
			s.setFitness(m, Fitness{
				Reach: Reach(s.random.IntN(4)), Service: Service(s.random.IntN(3)), Leaving: s.random.IntN(2) == 0,
			})
		}
	case 10:
		s.ledgerDelay = []time.Duration{100 * time.Millisecond, 20 * time.Second}[s.random.IntN(2)]
		s.commit(roles.VIP{Voters: s.record.Voters, Next: voterSets[s.random.IntN(len(voterSets))]})
	case 11: // only a sole master has a permanent lease
		s.setMasters([]ids{{"a"}, {"b"}, {"a", "b", "c", "d"}}[s.random.IntN(3)])
	}
}

func TestNode_AddressIsNeverOnTwoNodes(t *testing.T)     { runSchedules(t, 1_000) }
func TestLongNode_AddressIsNeverOnTwoNodes(t *testing.T) { runSchedules(t, 10_000) }

// runSchedules simulates random faults and changes of the voters, with clocks that differ by 5 %.
func runSchedules(t *testing.T, count uint64) {
	masters := ids{"a", "b", "c", "d"}
	voterSets := []ids{{"a"}, {"b"}, {"a", "b"}, {"a", "b", witness}, {"a", "b", "c"}, {"b", "c", "d"}, masters}
	moves := 0
	for seed := range count {
		s := newSim(t, seed, masters, voterSets[seed%uint64(len(voterSets))])
		for s.run(3 * time.Second); s.now < 25*time.Second; s.run(s.upTo(3 * time.Second)) {
			s.injectFault(voterSets)
		}
		moves += len(s.moves)
		if seed%20 != 0 {
			continue
		}
		// Once the faults end, the address returns and the change of the voters completes.
		clear(s.blocked)
		s.setMasters(masters)
		s.loss, s.maxDelay, s.ledgerDelay = 0, time.Millisecond, time.Millisecond
		for _, m := range s.machines[:len(masters)] {
			s.setFitness(m, ready)
		}
		s.run(time.Minute)
		s.requireStays(5 * time.Second)
		require.Empty(t, s.record.Next, s.name)
	}
	require.Greater(t, moves, 2*int(count), "the faults must make the address move")
}

func TestNode_FailsOverWithinThreeSeconds(t *testing.T) {
	for name, fault := range map[string]func(*sim, *machine){
		"power cut": (*sim).powerOff, "crashed agent": (*sim).crash, "frozen agent": (*sim).freeze,
		"partition": func(s *sim, m *machine) { s.isolate(m.id) },
	} {
		forEachSite(t, func(s *sim, holder *machine) {
			s.name = name + ", " + s.name
			fault(s, holder)
			s.requireMovesWithin(3*time.Second, holder)

			clear(s.blocked)
			if s.thaw(holder); holder.down {
				s.start(holder)
			}
			s.requireStays(20 * time.Second)
		})
	}
}

func TestNode_HolderThatCannotReceiveBlocksNobody(t *testing.T) {
	forEachSite(t, func(s *sim, holder *machine) {
		for _, m := range s.machines {
			s.blocked[[2]roles.NodeID{m.id, holder.id}] = true
		}
		s.requireMovesWithin(5*time.Second, holder)
		s.requireStays(20 * time.Second)
	})
}

func TestNode_KeepsAddressThroughOutageOfOneSecond(t *testing.T) {
	forEachSite(t, func(s *sim, holder *machine) {
		for range 5 {
			s.isolate(holder.id)
			s.requireStays(time.Second)
			clear(s.blocked)
			s.requireStays(time.Second + s.upTo(time.Second))
		}
	})
}

func TestNode_KeepsAddressThroughTenMinutesOfLoss(t *testing.T) {
	for name, shape := range shapes {
		s := newSim(t, 1, shape.masters, shape.voters)
		s.name = name
		s.run(5 * time.Second)
		s.loss = 0.1
		s.requireStays(10 * time.Minute)
	}
}

func TestNode_KeepsAddressWhenAnotherMasterFails(t *testing.T) {
	forEachSite(t, func(s *sim, holder *machine) {
		s.witnessRequests = 0
		s.requireStays(5 * time.Second)
		require.Zero(t, s.witnessRequests, "%s: the masters' grants are enough", s.name)
		s.powerOff(s.machines[slices.IndexFunc(s.machines, func(m *machine) bool { return m != holder })])
		s.requireStays(10 * time.Second)
	})
}

func TestNode_DropsAddressWithoutMajority(t *testing.T) {
	forEachSite(t, func(s *sim, holder *machine) {
		for _, m := range s.machines {
			s.isolate(m.id)
		}
		s.run(LeaseDuration + time.Millisecond)
		require.Nil(t, s.holder(), s.name)
		s.run(time.Minute)
		clear(s.blocked)
		s.run(1500 * time.Millisecond)
		s.requireStays(5 * time.Second)
	})
}

func TestNode_HandsOverToBetterMaster(t *testing.T) {
	const handover = ProbeDuration + 200*time.Millisecond
	for fitness, patience := range map[Fitness]time.Duration{
		{Reach: ReachRouter, Service: ServiceApplications, Leaving: true}: 0,
		{Reach: ReachNoLink, Service: ServiceApplications}:                noLinkHandoverDelay,
		{Reach: ReachUnknown, Service: ServiceApplications}:               handoverDelay,
		{Reach: ReachRouter, Service: ServiceAPI}:                         handoverDelay,
	} {
		forEachSite(t, func(s *sim, holder *machine) {
			s.name = fmt.Sprintf("%+v, %s", fitness, s.name)
			require.True(t, holder.node.HasRelief(s.clock(holder)), s.name)
			if s.setFitness(holder, fitness); patience > 0 {
				s.requireStays(patience * 9 / 10)
				s.run(patience/10 + renewInterval)
			}
			s.requireMovesWithin(handover, holder)
			s.setFitness(holder, ready)
			s.requireStays(20 * time.Second)
		})
	}
	forEachSite(t, func(s *sim, holder *machine) {
		s.stop(holder)
		s.requireMovesWithin(handover, holder)
	})
}

// setReach changes the evidence of every master but one, each within skew.
func (s *sim) setReach(except *machine, reach Reach, skew time.Duration) {
	for _, m := range s.machines {
		if m != except && m.id != witness {
			s.after(s.upTo(skew), func() { s.setFitness(m, Fitness{Reach: reach, Service: m.fitness.Service}) })
		}
	}
}

// The masters notice at different times that the router, or the whole switch, has failed or returned.
func TestNode_KeepsAddressWhileNoMasterHasBetterEvidence(t *testing.T) {
	const skew = 12 * time.Second
	forEachSite(t, func(s *sim, _ *machine) {
		for _, reach := range []Reach{ReachNeighbour, ReachRouter, ReachUnknown, ReachRouter} {
			s.setReach(nil, reach, skew)
			s.requireStays(skew + handoverDelay)
		}
	})
}

func TestNode_MovesOnlyToMasterThatLANReaches(t *testing.T) {
	for name, levels := range map[string]struct {
		cutOff, reached Reach
		service         Service
	}{
		"dead ports":       {ReachUnknown, ReachRouter, ServiceAPI},
		"cut off together": {ReachNeighbour, ReachRouter, ServiceApplications},
		"no router":        {ReachUnknown, ReachNeighbour, ServiceAPI},
	} {
		forEachSite(t, func(s *sim, holder *machine) {
			s.name = name + ", " + s.name
			others := slices.DeleteFunc(slices.Clone(s.machines), func(m *machine) bool { return m == holder || m.id == witness })
			reached := others[s.random.IntN(len(others))]
			s.setFitness(reached, Fitness{Reach: levels.reached, Service: levels.service})
			s.setReach(reached, levels.cutOff, 0)
			s.requireMovesWithin(handoverDelay+2*time.Second, holder)
			require.Equal(t, reached.id, s.holder().id, s.name)
			s.requireStays(2 * handoverDelay)
		})
	}
}

// A master that only its neighbours respond to may simply have its default route on another link.
func TestFitness_PrefersServiceToRouter(t *testing.T) {
	serving := Fitness{Reach: ReachNeighbour, Service: ServiceApplications}
	require.Positive(t, serving.compare(Fitness{Reach: ReachRouter, Service: ServiceAPI}))
	require.Negative(t, serving.compare(Fitness{Reach: ReachRouter, Service: ServiceApplications}))
}

func TestNode_LeavingHolderKeepsAddressIfNoOtherServes(t *testing.T) {
	forEachSite(t, func(s *sim, holder *machine) {
		for _, m := range s.machines {
			if m != holder && m.id != witness {
				s.setFitness(m, Fitness{Reach: ReachRouter, Service: ServiceNone})
			}
		}
		s.run(time.Second)
		s.setFitness(holder, Fitness{Reach: ReachRouter, Service: ServiceApplications, Leaving: true})
		s.requireStays(20 * time.Second)
		require.False(t, holder.node.HasRelief(s.clock(holder)), s.name)
	})
}

// newSoleMaster returns a site in which a holds the address, and b and c are workers.
func newSoleMaster(t *testing.T, seed uint64) (*sim, *machine) {
	s := newSim(t, seed, ids{"a", "b", "c"}, ids{"a"})
	sole := s.machine("a")
	s.setMasters(ids{"a"})
	s.run(time.Minute)
	require.Equal(t, forever, sole.until, s.name)
	return s, sole
}

func TestNode_SoleMasterKeepsAddressWithoutItsAgent(t *testing.T) {
	s, sole := newSoleMaster(t, 1)
	for _, fault := range []func(*machine){s.stop, s.crash, s.freeze} {
		fault(sole)
		s.requireStays(time.Minute)
		if s.thaw(sole); sole.down {
			s.start(sole)
		}
		s.requireStays(time.Minute)
	}
	require.Zero(t, sole.node.NextTick())
}

func TestNode_SoleVoterNeedsNoMasterThatDoesNotVote(t *testing.T) {
	s, sole := newSoleMaster(t, 1)
	s.isolate(sole.id)
	s.setMasters(ids{"a", "b"})
	s.requireStays(time.Minute)
}

// A permanent address would outlast the removal of a master whose agent has stopped.
func TestNode_SoleMastersLeaseExpiresOnceThereIsAnotherMaster(t *testing.T) {
	s, sole := newSoleMaster(t, 1)
	s.setMasters(ids{"a", "b"})
	s.requireStays(5 * time.Second)
	require.Less(t, sole.until, forever)
}

func TestNode_KeepsAddressWhileVotersChange(t *testing.T) {
	for seed := range uint64(50) {
		s := newSim(t, seed, ids{"a", "b", "c"}, ids{"a"})
		s.run(5 * time.Second)
		for _, next := range []ids{{"a", "b", "c"}, {"a", "b", witness}, {"b"}, {"a"}} {
			s.commit(roles.VIP{Voters: s.record.Voters, Next: next})
			s.requireStays(3 * time.Second)
			require.Equal(t, roles.VIP{Voters: next}, s.record.VIP, s.name)
		}
	}
}
