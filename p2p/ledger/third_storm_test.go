package ledger

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/roles"
)

// storm has two masters decide all the time while machines, links and the witness fail. It runs in a bubble of its own
// time, so minutes of a site take seconds.
type storm struct {
	*pairOfMasters
	*rand.Rand
	running [2]atomic.Pointer[Ledger] // nil while the machine has no power
	wg      sync.WaitGroup

	mu     sync.Mutex
	acked  map[uint64]string // what was answered as decided, by its index
	newest uint64
	at     time.Time // of the last answer
	faults []string
	gaps   map[string][]time.Duration
}

func newStorm(t testing.TB, seed uint64) *storm {
	s := &storm{
		pairOfMasters: newPair(t, 2), Rand: rand.New(rand.NewPCG(seed, 0)), acked: map[uint64]string{},
		gaps: map[string][]time.Duration{},
	}
	s.far.Store(true)
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(func() {
		cancel()
		s.wg.Wait()
	})
	for i, n := range s.nodes {
		s.running[i].Store(n.Ledger)
		s.wg.Go(func() { s.every(ctx, i, 300*time.Millisecond, s.write) })
		s.wg.Go(func() { s.every(ctx, i, time.Second, s.read) })
		s.wg.Go(func() { s.every(ctx, i, 2*time.Second, keepVotes) })
	}
	return s
}

// every does something on a machine as long as it has power.
func (s *storm) every(ctx context.Context, i int, pause time.Duration, do func(context.Context, *Ledger)) {
	for ctx.Err() == nil {
		if l := s.running[i].Load(); l != nil {
			do(ctx, l)
		}
		select {
		case <-ctx.Done():
		case <-time.After(pause):
		}
	}
}

func keepVotes(ctx context.Context, l *Ledger) {
	_, _ = l.KeepVoters(ctx, Masters(l.View())) // again in a while
}

func (s *storm) off(l *Ledger) bool { return s.running[0].Load() != l && s.running[1].Load() != l }

func (s *storm) write(ctx context.Context, l *Ledger) {
	name := fmt.Sprintf("w%x", rand.Uint64())
	index, err := l.Propose(ctx, dns(name, "10.0.0.1", 0))
	if err != nil || s.off(l) {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if other, taken := s.acked[index]; taken {
		s.faults = append(s.faults, fmt.Sprintf("decision %d is both %s and %s", index, other, name))
	}
	s.acked[index], s.newest, s.at = name, max(s.newest, index), time.Now()
}

func (s *storm) read(ctx context.Context, l *Ledger) {
	s.mu.Lock()
	newest := s.newest
	s.mu.Unlock()
	if err := l.Sync(ctx); err == nil && l.Index() < newest && !s.off(l) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.faults = append(s.faults, fmt.Sprintf("read %d after decision %d", l.Index(), newest))
	}
}

// decides waits until something was decided after now, and notes how long that took.
func (s *storm) decides(event string) {
	s.t.Helper()
	begun := time.Now()
	last := func() time.Time {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.at
	}
	for !last().After(begun) {
		require.Less(s.t, time.Since(begun), 2*time.Minute, "after %s nothing is decided", event)
		time.Sleep(20 * time.Millisecond)
	}
	s.gaps[event] = append(s.gaps[event], last().Sub(begun))
}

// cutPower ends a machine at once. What its disk had at that moment is what it finds later.
func (s *storm) cutPower(i int) {
	s.t.Helper()
	synctest.Wait() // nobody is in the middle of a write
	n := s.nodes[i]
	disk := s.t.TempDir()
	require.NoError(s.t, os.CopyFS(disk, os.DirFS(n.dir)))
	s.running[i].Store(nil)
	n.SetThird(s.number, noBallot)
	n.stop()
	require.NoError(s.t, os.RemoveAll(n.dir))
	require.NoError(s.t, os.CopyFS(n.dir, os.DirFS(disk)))
	require.NoError(s.t, os.RemoveAll(disk))
}

func noBallot(context.Context, witness.Question) (witness.Answer, error) {
	return witness.Answer{}, os.ErrClosed
}

func (s *storm) power(i int) {
	s.t.Helper()
	s.nodes[i].restart()
	s.nodes[i].SetThird(s.number, s.ask)
	s.running[i].Store(s.nodes[i].Ledger)
}

func (s *storm) pause(most time.Duration) { time.Sleep(time.Duration(s.Int64N(int64(most)))) }

func (s *storm) leader() int {
	return slices.IndexFunc(s.nodes, func(n *testNode) bool { return n.Ledger != nil && n.IsCoordinator() })
}

// events are what may happen to a site of two machines and a witness.
var events = []struct {
	name string
	do   func(s *storm, name string)
}{
	{"the coordinator loses power", func(s *storm, name string) { s.lose(s.leader(), name) }},
	{"the other master loses power", func(s *storm, name string) { s.lose(1-s.leader(), name) }},
	{"the masters do not see each other", func(s *storm, name string) {
		s.net.Cut(s.nodes[0].id(), s.nodes[1].id())
		s.decides(name)
		s.pause(10 * time.Second)
		s.net.Heal()
	}},
	{"the witness is away", func(s *storm, name string) {
		s.away.Store(true)
		s.pause(time.Minute)
		s.decides(name)
		s.away.Store(false)
	}},
	{"one master is alone when the witness goes, too", func(s *storm, name string) {
		i := s.Int() % 2
		s.cutPower(i)
		s.decides("that")
		s.away.Store(true)
		s.pause(time.Minute)
		s.decides(name)
		s.away.Store(false)
		s.power(i)
	}},
	{"both lose power, and one returns first", func(s *storm, name string) {
		i := s.Int() % 2
		s.cutPower(i)
		s.pause(5 * time.Second)
		s.cutPower(1 - i)
		s.power(i)
		s.pause(20 * time.Second) // it may lack what the other one decided alone
		s.power(1 - i)
		s.decides(name)
	}},
	{"a master is lost as soon as the other one is back", func(s *storm, name string) {
		i := s.Int() % 2
		s.cutPower(i)
		s.decides("that")
		s.power(i)
		s.together()
		s.lose(1-i, name)
	}},
	{"the witness loses its ballots", func(s *storm, name string) {
		s.number++
		s.ask = s.ballot(s.t, s.number)
		for _, n := range s.nodes {
			n.SetThird(s.number, s.ask)
		}
		s.decides(name)
		s.keepThird(2, thirdServer(s.number))
	}},
}

func (s *storm) lose(i int, event string) {
	s.t.Helper()
	s.cutPower(i)
	s.decides(event)
	s.pause(10 * time.Second)
	s.power(i)
}

// check ends the decisions, and looks for each on both machines.
func (s *storm) check() {
	s.t.Helper()
	s.together()
	// The bubble's time stands still while a writer waits for the mutex, so check must not hold it while it waits.
	s.mu.Lock()
	faults, newest, acked := slices.Clone(s.faults), s.newest, maps.Clone(s.acked)
	s.mu.Unlock()
	require.Empty(s.t, faults)
	for _, n := range s.nodes {
		eventually(s.t, "it has all", func() bool { return n.Index() >= newest })
		for index, name := range acked {
			require.Equal(s.t, index, n.View().IndexOf(roles.DNSKey(name)), "%s on %s", name, n.id())
		}
	}
}

func (s *storm) report() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range events {
		if all := s.gaps[e.name]; len(all) > 0 {
			slices.Sort(all)
			s.t.Logf("%s: %d times; decides again after %v (median), %v (most)", e.name, len(all),
				all[len(all)/2].Round(100*time.Millisecond), all[len(all)-1].Round(100*time.Millisecond))
		}
	}
	s.t.Logf("%d decisions, none lost", len(s.acked))
}

func weather(t *testing.T, seed uint64, rounds int) {
	synctest.Test(t, func(t *testing.T) {
		s := newStorm(t, seed)
		for i := range rounds {
			s.together()
			s.pause(3 * time.Second)
			e := events[i%len(events)]
			e.do(s, e.name)
		}
		s.check()
		s.report()
	})
}

func TestWhatTwoMastersDecidedIsThereWhateverFails(t *testing.T) { weather(t, 1, len(events)) }

// Eight events cut seven times.
func TestLongTwoMastersLoseNothingInEightyPowerCuts(t *testing.T) {
	for seed := range uint64(4) {
		t.Run(fmt.Sprint(2+seed), func(t *testing.T) { weather(t, 2+seed, 3*len(events)) })
	}
}

// eachMaster runs a history twice: about the coordinator, and about the other master.
func eachMaster(t *testing.T, history func(t *testing.T, s *storm, i int)) {
	for other, name := range []string{"the coordinator", "the other master"} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newStorm(t, 1)
				s.together()
				history(t, s, s.leader()^other)
				s.check()
			})
		})
	}
}

// refuses has a master try for a minute to decide something.
func (s *storm) refuses(i int) {
	s.t.Helper()
	for begun := time.Now(); time.Since(begun) < time.Minute; time.Sleep(time.Second) {
		_, err := s.nodes[i].Propose(s.t.Context(), dns(fmt.Sprintf("r%x", s.Uint64()), "10.0.0.1", 0))
		require.Error(s.t, err, "after %v", time.Since(begun))
	}
}

func TestAMasterLostWhileTheWitnessIsAwayStopsDecisionsUntilEitherIsBack(t *testing.T) {
	eachMaster(t, func(_ *testing.T, s *storm, i int) {
		s.away.Store(true)
		s.decides("the witness is away")
		s.cutPower(i)
		s.refuses(1 - i)
		s.power(i)
		s.decides("the master is back")

		s.cutPower(i)
		s.refuses(1 - i)
		s.away.Store(false)
		s.decides("the witness is back")
		s.power(i)
	})
}

func TestOfTwoMastersThatAreApartTheOneThatSeesTheWitnessDecides(t *testing.T) {
	eachMaster(t, func(t *testing.T, s *storm, blind int) {
		s.nodes[blind].SetThird(s.number, noBallot)
		s.decides("the witness sees only one")
		s.net.Cut(s.nodes[0].id(), s.nodes[1].id())
		s.refuses(blind)
		s.decides("the masters do not see each other")
		require.Equal(t, 1-blind, s.leader())
		s.net.Heal()
		s.nodes[blind].SetThird(s.number, s.ask)
	})
}
