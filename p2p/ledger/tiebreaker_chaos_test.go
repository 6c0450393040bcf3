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

	"github.com/muster-edge/muster/internal/repair/repairtest"
	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/roles"
)

// chaosRun makes two masters commit continuously while machines, links and the witness fail. It runs in a synctest
// bubble, so minutes take seconds.
type chaosRun struct {
	*twoMasterSite
	*rand.Rand
	running [2]atomic.Pointer[Ledger] // nil while the machine has no power
	wg      sync.WaitGroup

	mu         sync.Mutex
	acked      map[uint64]string // acknowledged writes by index
	newest     uint64
	lastAck    time.Time // time of the last acknowledgement
	violations []string
	downtimes  map[string][]time.Duration
}

func newChaosRun(t testing.TB, seed uint64) *chaosRun {
	s := &chaosRun{
		twoMasterSite: newTwoMasterSite(t, 2), Rand: rand.New(rand.NewPCG(seed, 0)), acked: map[uint64]string{},
		downtimes: map[string][]time.Duration{},
	}
	s.lossy.Store(true)
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(func() {
		cancel()
		s.wg.Wait()
	})
	for i, n := range s.nodes {
		s.running[i].Store(n.Ledger)
		s.wg.Go(func() { s.every(ctx, i, 300*time.Millisecond, s.write) })
		s.wg.Go(func() { s.every(ctx, i, time.Second, s.read) })
		s.wg.Go(func() { s.every(ctx, i, 2*time.Second, s.reconcileVoters) })
	}
	return s
}

// every calls do periodically while machine i has power.
func (s *chaosRun) every(ctx context.Context, i int, interval time.Duration, do func(context.Context, *Ledger)) {
	for ctx.Err() == nil {
		if l := s.running[i].Load(); l != nil {
			do(ctx, l)
		}
		select {
		case <-ctx.Done():
		case <-time.After(interval):
		}
	}
}

func (s *chaosRun) reconcileVoters(ctx context.Context, l *Ledger) {
	_, _ = l.ReconcileVoters(ctx, Masters(l.View()), int(s.wanted.Load())) // retried on the next interval
}

func (s *chaosRun) isOff(l *Ledger) bool { return s.running[0].Load() != l && s.running[1].Load() != l }

func (s *chaosRun) write(ctx context.Context, l *Ledger) {
	name := fmt.Sprintf("w%x", rand.Uint64())
	index, err := l.Propose(ctx, dnsTxn(name, "10.0.0.1", 0))
	if err != nil || s.isOff(l) {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if other, taken := s.acked[index]; taken {
		s.violations = append(s.violations, fmt.Sprintf("decision %d is both %s and %s", index, other, name))
	}
	s.acked[index], s.newest, s.lastAck = name, max(s.newest, index), time.Now()
}

func (s *chaosRun) read(ctx context.Context, l *Ledger) {
	s.mu.Lock()
	newest := s.newest
	s.mu.Unlock()
	if err := l.Sync(ctx); err == nil && l.Index() < newest && !s.isOff(l) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.violations = append(s.violations, fmt.Sprintf("read %d after decision %d", l.Index(), newest))
	}
}

// waitForCommit waits for the next acknowledged write, and records the downtime for event.
func (s *chaosRun) waitForCommit(event string) {
	s.t.Helper()
	start := time.Now()
	last := func() time.Time {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.lastAck
	}
	for !last().After(start) {
		require.Less(s.t, time.Since(start), 2*time.Minute, "nothing was committed after %s", event)
		time.Sleep(20 * time.Millisecond)
	}
	s.downtimes[event] = append(s.downtimes[event], last().Sub(start))
}

// cutPower stops a machine abruptly, and preserves its disk as it was at that moment.
func (s *chaosRun) cutPower(i int) {
	s.t.Helper()
	synctest.Wait() // no write is in progress
	n := s.nodes[i]
	disk := s.t.TempDir()
	require.NoError(s.t, os.CopyFS(disk, os.DirFS(n.dir)))
	s.running[i].Store(nil)
	n.SetTiebreaker(s.number, unreachableWitness)
	n.stop()
	require.NoError(s.t, os.RemoveAll(n.dir))
	require.NoError(s.t, os.CopyFS(n.dir, os.DirFS(disk)))
	require.NoError(s.t, os.RemoveAll(disk))
}

func unreachableWitness(context.Context, witness.Request) (witness.Response, error) {
	return witness.Response{}, os.ErrClosed
}

func (s *chaosRun) powerOn(i int) {
	s.t.Helper()
	s.nodes[i].restart()
	s.nodes[i].SetTiebreaker(s.number, s.query)
	s.running[i].Store(s.nodes[i].Ledger)
}

func (s *chaosRun) sleepUpTo(limit time.Duration) { time.Sleep(time.Duration(s.Int64N(int64(limit)))) }

func (s *chaosRun) leader() int {
	return slices.IndexFunc(s.nodes, func(n *testNode) bool { return n.Ledger != nil && n.IsCoordinator() })
}

// chaosEvents are the failures of a site with two masters and a witness.
var chaosEvents = []struct {
	name string
	do   func(s *chaosRun, name string)
}{
	{"the coordinator loses power", func(s *chaosRun, name string) { s.powerCycle(s.leader(), name) }},
	{"the other master loses power", func(s *chaosRun, name string) { s.powerCycle(1-s.leader(), name) }},
	{"the masters do not see each other", func(s *chaosRun, name string) {
		s.net.Cut(s.nodes[0].id(), s.nodes[1].id())
		s.waitForCommit(name)
		s.sleepUpTo(10 * time.Second)
		s.net.Heal()
	}},
	{"the witness is away", func(s *chaosRun, name string) {
		s.offline.Store(true)
		s.sleepUpTo(time.Minute)
		s.waitForCommit(name)
		s.offline.Store(false)
	}},
	{"one master is alone when the witness goes, too", func(s *chaosRun, name string) {
		i := s.Int() % 2
		s.cutPower(i)
		s.waitForCommit("that")
		s.offline.Store(true)
		s.sleepUpTo(time.Minute)
		s.waitForCommit(name)
		s.offline.Store(false)
		s.powerOn(i)
	}},
	{"both lose power, and one returns first", func(s *chaosRun, name string) {
		i := s.Int() % 2
		s.cutPower(i)
		s.sleepUpTo(5 * time.Second)
		s.cutPower(1 - i)
		s.powerOn(i)
		s.sleepUpTo(20 * time.Second) // it may lack the other master's solo commits
		s.powerOn(1 - i)
		s.waitForCommit(name)
	}},
	{"a master is lost as soon as the other one is back", func(s *chaosRun, name string) {
		i := s.Int() % 2
		s.cutPower(i)
		s.waitForCommit("that")
		s.powerOn(i)
		s.waitForRedundancy()
		s.powerCycle(1-i, name)
	}},
	{"a master returns with a damaged file", func(s *chaosRun, name string) {
		i := s.Int() % 2
		earlier := s.nodes[i].image()
		s.waitForCommit("that")
		s.cutPower(i)
		s.nodes[i].damageAny(s.Rand, earlier)
		s.sleepUpTo(5 * time.Second)
		s.powerOn(i)
		s.waitForCommit(name)
		s.waitForVote(i)
	}},
	{"the witness loses its state", func(s *chaosRun, name string) {
		s.waitForTiebreaker(2, 0)
		s.nextTiebreaker(s.nodes[0], s.nodes[1])
		s.waitForCommit(name)
		s.waitForTiebreaker(2, s.number)
	}},
}

func (s *chaosRun) powerCycle(i int, event string) {
	s.t.Helper()
	s.cutPower(i)
	s.waitForCommit(event)
	s.sleepUpTo(10 * time.Second)
	s.powerOn(i)
}

// check verifies that both machines have every acknowledged write.
func (s *chaosRun) check() {
	s.t.Helper()
	s.waitForRedundancy()
	// The bubble's time stands still while a writer waits for the mutex, so check must not hold it while it waits.
	s.mu.Lock()
	violations, newest, acked := slices.Clone(s.violations), s.newest, maps.Clone(s.acked)
	s.mu.Unlock()
	require.Empty(s.t, violations)
	for _, n := range s.nodes {
		eventually(s.t, "it has all", func() bool { return n.Index() >= newest })
		for index, name := range acked {
			require.Equal(s.t, index, n.View().IndexOf(roles.DNSKey(name)), "%s on %s", name, n.id())
		}
	}
}

func (s *chaosRun) report() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range chaosEvents {
		if all := s.downtimes[e.name]; len(all) > 0 {
			slices.Sort(all)
			s.t.Logf("%s: %d times; commits resume after %v (median), %v (maximum)", e.name, len(all),
				all[len(all)/2].Round(100*time.Millisecond), all[len(all)-1].Round(100*time.Millisecond))
		}
	}
	s.t.Logf("%d commits, none lost", len(s.acked))
}

func runChaos(t *testing.T, seed uint64, rounds int) {
	repairtest.SkipSyncs(t)
	synctest.Test(t, func(t *testing.T) {
		s := newChaosRun(t, seed)
		for i := range rounds {
			s.waitForRedundancy()
			s.sleepUpTo(3 * time.Second)
			e := chaosEvents[i%len(chaosEvents)]
			e.do(s, e.name)
		}
		s.check()
		s.report()
	})
}

func TestTwoMasters_KeepAckedWritesUnderFaults(t *testing.T) { runChaos(t, 1, len(chaosEvents)) }

// Each pass over the nine events has eight power cuts.
func TestLongTwoMasters_KeepAckedWritesOverEightyPowerCuts(t *testing.T) {
	for seed := range uint64(4) {
		t.Run(fmt.Sprint(2+seed), func(t *testing.T) { runChaos(t, 2+seed, 3*len(chaosEvents)) })
	}
}

// forEachMaster runs a scenario twice: for the coordinator, and for the other master.
func forEachMaster(t *testing.T, scenario func(t *testing.T, s *chaosRun, i int)) {
	repairtest.SkipSyncs(t)
	for other, name := range []string{"the coordinator", "the other master"} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newChaosRun(t, 1)
				s.waitForRedundancy()
				scenario(t, s, s.leader()^other)
				s.check()
			})
		})
	}
}

// requireNoCommit requires that master i fails to commit for a minute.
func (s *chaosRun) requireNoCommit(i int) {
	s.t.Helper()
	for start := time.Now(); time.Since(start) < time.Minute; time.Sleep(time.Second) {
		_, err := s.nodes[i].Propose(s.t.Context(), dnsTxn(fmt.Sprintf("r%x", s.Uint64()), "10.0.0.1", 0))
		require.Error(s.t, err, "after %v", time.Since(start))
	}
}

func TestTwoMasters_BlockWithoutPeerAndWitness(t *testing.T) {
	forEachMaster(t, func(_ *testing.T, s *chaosRun, i int) {
		s.offline.Store(true)
		s.waitForCommit("the witness is away")
		s.cutPower(i)
		s.requireNoCommit(1 - i)
		s.powerOn(i)
		s.waitForCommit("the master is back")

		s.cutPower(i)
		s.requireNoCommit(1 - i)
		s.offline.Store(false)
		s.waitForCommit("the witness is back")
		s.powerOn(i)
	})
}

func TestTwoMasters_WitnessSideWinsPartition(t *testing.T) {
	forEachMaster(t, func(t *testing.T, s *chaosRun, isolated int) {
		s.nodes[isolated].SetTiebreaker(s.number, unreachableWitness)
		s.waitForCommit("the witness sees only one")
		s.net.Cut(s.nodes[0].id(), s.nodes[1].id())
		s.requireNoCommit(isolated)
		s.waitForCommit("the masters do not see each other")
		require.Equal(t, 1-isolated, s.leader())
		s.net.Heal()
		s.nodes[isolated].SetTiebreaker(s.number, s.query)
	})
}

func (s *chaosRun) waitForVote(i int) {
	s.t.Helper()
	require.Eventually(s.t, func() bool { return !s.nodes[i].lacksVote() }, 2*time.Minute, time.Second)
}

// The witness has no log to compare, so it would elect a master that has lost entries.
func TestTwoMasters_DamagedMasterDoesNotLeadWithWitness(t *testing.T) {
	forEachMaster(t, func(_ *testing.T, s *chaosRun, i int) {
		s.waitForCommit("the start")
		s.cutPower(i)
		s.cutPower(1 - i)
		s.nodes[i].damage(".wal", repairtest.Truncated, nil)
		s.powerOn(i)
		s.requireNoCommit(i)
		s.powerOn(1 - i)
		s.waitForVote(i)
		s.waitForRedundancy()
		s.powerCycle(1-i, "the repaired master is alone")
	})
}

func TestTwoMasters_BlockWhenSoloMasterLosesItsLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newChaosRun(t, 1)
		s.waitForRedundancy()
		s.cutPower(1)
		s.waitForCommit("one master is alone")
		s.cutPower(0)
		s.nodes[0].damage(".wal", repairtest.Emptied, nil)
		s.powerOn(0)
		s.powerOn(1)
		s.requireNoCommit(1)
		require.True(t, s.nodes[0].lacksVote())
		require.Equal(t, s.nodes[0].List(""), s.nodes[1].List(""), "a recovery on either loses nothing")
	})
}
