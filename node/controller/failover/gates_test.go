package failover

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
)

// atEveryLeasePhase runs a test with its fault at each point between two renewals of the Leases.
func (s testSite) atEveryLeasePhase(t *testing.T, test func(*testing.T, *rig)) {
	for phase := time.Duration(0); phase < minRenewInterval; phase += probeInterval {
		s.run(t, func(t *testing.T, r *rig) {
			r.run(phase)
			test(t, r)
		})
	}
}

func TestController_MeetsTimeline(t *testing.T) {
	for _, size := range []int{2, 3, 10} {
		newTestSite(t, size).atEveryLeasePhase(t, func(t *testing.T, r *rig) {
			cut := time.Now()
			r.cutPower("m2")
			r.run(15 * time.Second)
			require.Equal(t, []string{"withdraw m2", "mark m2", "evict m2"}, r.writes)
			r.requireWrite("withdraw m2", cut, 4500*time.Millisecond, 5*time.Second)
			r.requireWrite("evict m2", cut, 11*time.Second, 12500*time.Millisecond)
		})
	}
}

func TestController_WaitsLongerWithFailoverAfter(t *testing.T) {
	runRig(t, func(t *testing.T, r *rig) {
		r.snapshot.State.Policy.FailoverAfter = time.Minute
		cut := time.Now()
		r.cutPower("w1")
		r.run(2 * time.Minute)
		r.requireWrite("withdraw w1", cut, 62*time.Second, 64*time.Second)
		r.requireWrite("evict w1", cut, 69*time.Second, 71*time.Second)
	})
}

func TestController_GivesRelayedNodeMoreTime(t *testing.T) {
	newTestSite(t, 3).atEveryLeasePhase(t, func(_ *testing.T, r *rig) {
		r.useMesh()
		r.path = api.PathRelay
		cut := time.Now()
		r.cutPower("w1")
		r.run(time.Minute)
		r.requireWrite("withdraw w1", cut, 11*time.Second, 12500*time.Millisecond)
		r.requireWrite("evict w1", cut, 31*time.Second, 33*time.Second)
	})
}

// A stolen worker has the node suspected all along, so the whole outage counts as silence.
func TestController_OutlastsShortOutage(t *testing.T) {
	s := newTestSite(t, 3)
	for outage, allowed := range map[time.Duration][]string{
		2 * time.Second: nil,
		8 * time.Second: {"withdraw w1", "restore w1"},
	} {
		for _, isAccused := range []bool{false, true} {
			s.atEveryLeasePhase(t, func(t *testing.T, r *rig) {
				r.useMesh()
				r.cutPower("w1")
				r.nodes["w1"].isAccused = isAccused
				r.run(outage)
				// Only the LAN is back at first.
				r.nodes["w1"].answers, r.meshDown = true, true
				r.run(time.Second)
				require.Equal(t, allowed, r.writes, "after %s", outage)
				r.run(2 * time.Second)
				r.setReachable("w1", true)
				r.meshDown = false
				r.run(time.Minute)
				require.Equal(t, allowed, r.writes, "after %s", outage)
			})
		}
	}
}

func TestController_OutlastsPacketLoss(t *testing.T) {
	s := newTestSite(t, 3)
	for seed := range uint64(10) {
		s.run(t, func(t *testing.T, r *rig) {
			random, w1 := rand.New(rand.NewPCG(seed, 0)), r.nodes["w1"]
			arrives := func() bool { return random.Float64() >= 0.1 }
			for end := time.Now().Add(10 * time.Minute); time.Now().Before(end); {
				request, response := arrives(), arrives()
				w1.answers, w1.renews = request && response, request
				if !arrives() { // far more suspicions than gossip raises, and they last longer
					w1.isAccused = !w1.isAccused
				}
				r.run(probeInterval)
			}
			require.NotZero(t, r.probes.Load())
			require.Empty(t, r.writes)
		})
	}
}

// switchReboot takes all links away at once, and returns them one by one.
type switchReboot struct {
	outage time.Duration
	// losesCarrier is false if the master is behind another switch. losesQuorum is false for a sole master.
	losesCarrier, losesQuorum bool
	masterReturnsLast         bool
}

func (f switchReboot) inject(r *rig) {
	names := slices.Sorted(maps.Keys(r.nodes))
	for _, name := range names {
		r.setReachable(name, false)
	}
	r.linkDown = f.losesCarrier
	if f.losesQuorum {
		r.readErr = errors.New("no leader")
	}
	r.run(f.outage)
	// The first to be suspected returns last.
	for _, name := range slices.Backward(names) {
		r.linkDown = r.linkDown && f.masterReturnsLast
		r.run(min(5*time.Second, 90*time.Second/time.Duration(len(names))))
		r.setReachable(name, true)
		r.readErr = nil
	}
	r.linkDown = false
}

func TestController_OutlastsSwitchReboot(t *testing.T) {
	for _, size := range []int{2, 3, 5, 10, 30} {
		s := newTestSite(t, size)
		for _, fault := range []switchReboot{
			{outage: 100 * time.Second, losesCarrier: true},
			{outage: 100 * time.Second, losesCarrier: true, losesQuorum: true},
			{outage: 100 * time.Second, losesCarrier: true, masterReturnsLast: true},
			{outage: 3 * time.Second, losesCarrier: true},
			{outage: 100 * time.Second},
			{outage: 100 * time.Second, losesQuorum: true},
			{outage: 3 * time.Second},
		} {
			if size == 2 && !fault.losesCarrier {
				continue // that is how the loss of the other node looks
			}
			t.Run(fmt.Sprintf("%d nodes %+v", size, fault), func(t *testing.T) {
				s.run(t, func(t *testing.T, r *rig) {
					fault.inject(r)
					r.run(2 * bootGrace)
					require.Empty(t, r.writes)

					cut := time.Now()
					r.cutPower("m2")
					r.run(15 * time.Second)
					r.requireWrite("evict m2", cut, 0, 12500*time.Millisecond)
				})
			})
		}
	}
}

func TestController_FailsOverNodeThatStaysAwayAfterSwitchReboot(t *testing.T) {
	newTestSite(t, 2).run(t, func(_ *testing.T, r *rig) {
		r.linkDown = true
		r.cutPower("m2")
		r.run(time.Hour)
		r.linkDown = false
		returned := time.Now()
		r.run(2 * bootGrace)
		r.requireWrite("mark m2", returned, bootGrace-time.Second, bootGrace+time.Second)
		r.requireWrite("evict m2", returned, bootGrace+minRenewInterval, bootGrace+15*time.Second)
	})
}
