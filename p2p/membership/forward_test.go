package membership

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/facts"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
)

// useSparseTopology connects members only to their neighbours. The first nodes are the masters. A requested connection
// is established after a short delay.
func (tc *testCluster) useSparseTopology(masters int) {
	var all []peer.ID
	for _, id := range tc.ids {
		all = append(all, id.ID())
	}
	near := map[peer.ID]*p2p.Topology{}
	for _, a := range all {
		near[a] = p2p.NewTopology(a, all, all[:masters])
		for _, b := range all {
			if near[a].IsIndirect(b) {
				tc.lan.disconnected[[2]peer.ID{a, b}] = true
			}
		}
	}
	tc.topologies = func(self peer.ID) *p2p.Topology { return near[self] }
}

// connect simulates a dial with a short delay.
func (l *memoryLAN) connect(a, b peer.ID) {
	time.AfterFunc(10*time.Millisecond, func() {
		l.mu.Lock()
		up := !l.blackholed[a] && !l.blackholed[b] && l.hosts[a] != nil && l.hosts[b] != nil && !l.cut(a, b)
		if up && l.disconnected[[2]peer.ID{a, b}] {
			delete(l.disconnected, [2]peer.ID{a, b})
			delete(l.disconnected, [2]peer.ID{b, a})
			l.dials.Add(1)
		}
		l.mu.Unlock()
		l.notify()
	})
}

// connectSubstitutes connects a node to the first reachable members of the ring.
func (l *memoryLAN) connectSubstitutes(self peer.ID, topology *p2p.Topology) {
	l.mu.Lock()
	defer l.mu.Unlock()
	ring := slices.DeleteFunc(slices.Clone(topology.Ring()), func(p peer.ID) bool { return l.cut(self, p) })
	for _, p := range ring[:min(len(ring), p2p.MinHubs)] {
		l.connect(self, p)
	}
}

// blackhole simulates a power cut that leaves connections apparently open.
func (tc *testCluster) blackhole(nodes ...int) {
	tc.lan.mu.Lock()
	defer tc.lan.mu.Unlock()
	for _, i := range nodes {
		tc.lan.blackholed[tc.ids[i].ID()] = true
	}
}

// requireDead waits until all other nodes consider these nodes dead. It fails if a live node is ever considered dead.
func (tc *testCluster) requireDead(within time.Duration, dead ...int) time.Duration {
	tc.t.Helper()
	return tc.await(within, "dead everywhere", func() bool {
		missed, falselyDead := tc.checkVerdicts(dead)
		require.Empty(tc.t, falselyDead, "a live node is reported as dead")
		return len(missed) == 0
	})
}

// checkVerdicts returns the {observer, subject} pairs in which a dead node is considered alive, and those in which a
// live node is considered dead.
func (tc *testCluster) checkVerdicts(dead []int) (missed, falselyDead [][2]int) {
	for at := range tc.nodes {
		for of := range tc.nodes {
			if slices.Contains(dead, at) || at == of {
				continue
			}
			switch isDead := tc.status(at, of) == Dead; {
			case isDead && !slices.Contains(dead, of):
				falselyDead = append(falselyDead, [2]int{at, of})
			case !isDead && slices.Contains(dead, of):
				missed = append(missed, [2]int{at, of})
			}
		}
	}
	return missed, falselyDead
}

func TestMembership_DetectsFailuresThroughHubs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 16)
		defer tc.close()
		tc.useSparseTopology(3)
		tc.startAll()
		tc.blackhole(15)
		took := tc.requireDead(20*time.Second, 15)
		t.Logf("worker failure detected by all after %v", took)
		require.Zero(t, tc.lan.dials.Load(), "no extra connection was needed")
		tc.blackhole(0)
		took = tc.requireDead(20*time.Second, 15, 0)
		t.Logf("hub failure detected by all after %v", took)
	})
}

func TestMembership_SurvivesLossOfAllHubs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 16)
		defer tc.close()
		tc.useSparseTopology(3)
		tc.startAll()
		tc.blackhole(0, 1, 2)
		// A worker may briefly declare an indirect peer dead. That is harmless, because only masters decide and they
		// are hubs. The two reconnect when lost peers are redialled.
		took := tc.await(time.Minute, "the hubs dead everywhere, and nobody else", func() bool {
			missed, falselyDead := tc.checkVerdicts([]int{0, 1, 2})
			return len(missed)+len(falselyDead) == 0
		})
		t.Logf("detected by all after %v, with %d extra connections", took, tc.lan.dials.Load())
		time.Sleep(time.Minute)
		tc.requireDead(time.Second, 0, 1, 2)
		require.LessOrEqual(t, tc.lan.dials.Load(), int64(13*p2p.MinHubs), "only the substitutes are dialled")
	})
}

// Nodes must not fall back to dialling every member, because the handshakes would prolong the overload.
func TestMembership_LimitsDialsWhenHubsAreSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 40)
		defer tc.close()
		tc.useSparseTopology(3)
		tc.startAll()
		tc.lan.mu.Lock()
		tc.lan.slow = map[peer.ID]bool{}
		for _, id := range tc.ids[:3] {
			tc.lan.slow[id.ID()] = true
		}
		tc.lan.mu.Unlock()
		time.Sleep(time.Minute)
		tc.requireDead(time.Second)
		t.Logf("%d extra connections", tc.lan.dials.Load())
		require.LessOrEqual(t, tc.lan.dials.Load(), int64(37*p2p.MinHubs))
		tc.blackhole(39)
		took := tc.requireDead(30*time.Second, 39)
		t.Logf("failure detected by all after %v", took)
	})
}

func TestMembership_HealsPartitionInSparseTopology(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 16)
		defer tc.close()
		tc.useSparseTopology(3)
		tc.startAll()
		var left []peer.ID
		for _, id := range tc.ids[:8] { // all masters, and some workers
			left = append(left, id.ID())
		}
		tc.lan.setCut(func(a, b peer.ID) bool { return slices.Contains(left, a) != slices.Contains(left, b) })
		tc.requireSeen(time.Minute, 8)
		time.Sleep(time.Minute) // memberlist has forgotten the dead
		require.NoError(t, tc.facts[15].Publish([]byte(`{"said":"during the cut"}`)))
		tc.lan.setCut(func(a, b peer.ID) bool { return false })
		tc.requireSeen(30*time.Second, 16)
		tc.requireFact(3, 15, `{"said":"during the cut"}`)
		tc.requireFact(12, 15, `{"said":"during the cut"}`)
	})
}

func TestFactExchange_ReachesIndirectPeers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 16)
		defer tc.close()
		tc.useSparseTopology(1)
		tc.startAll()
		require.NoError(t, tc.facts[15].Publish([]byte(`"news"`)))
		for at := range tc.nodes {
			tc.requireFact(at, 15, `"news"`)
		}
		nonMember := identitytest.FromSeed(t, 99)
		_, err := tc.facts[10].Merge(factOf(t, nonMember, `"never gossiped"`))
		require.NoError(t, err)
		took := tc.await(time.Minute, "everywhere", func() bool {
			return !slices.ContainsFunc(tc.facts, func(f *facts.Store) bool { return f.Digest()[nonMember.ID()] != 1 })
		})
		t.Logf("a fact that was not gossiped reached all nodes after %v", took)
	})
}

func TestMembership_BypassesHubsThatCannotForward(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 12)
		defer tc.close()
		tc.useSparseTopology(3)
		near := tc.topologies
		tc.topologies = func(self peer.ID) *p2p.Topology {
			if slices.ContainsFunc(tc.ids[:3], func(id *identity.Identity) bool { return id.ID() == self }) {
				return nil
			}
			return near(self)
		}
		tc.startAll()
		time.Sleep(time.Minute)
		tc.requireDead(time.Second)
		require.NotZero(t, tc.lan.dials.Load())
	})
}

func TestHubHealth_BacksOffUnresponsiveHub(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHubHealth()
		require.False(t, h.isBackingOff("hub"))
		h.backOff("hub", true)
		time.Sleep(hubBackoff - time.Millisecond)
		require.True(t, h.isBackingOff("hub"))
		require.True(t, h.isSlow("hub"))
		time.Sleep(time.Millisecond)
		require.True(t, h.isBackingOff("hub"), "it has been silent since")
		require.False(t, h.isSlow("hub"))

		require.False(t, h.seenRecently("hub"), "the hub must acknowledge the next packet")
		h.markSeen("hub")
		require.False(t, h.isBackingOff("hub"))
		time.Sleep(hubLivenessTTL - time.Millisecond)
		require.True(t, h.seenRecently("hub"))
		time.Sleep(time.Millisecond)
		require.False(t, h.seenRecently("hub"))
	})
}

func FuzzDecodeForwardRequest(f *testing.F) {
	to := identitytest.FromSeed(f, 1).ID()
	f.Add(forwardRequest{wantAck: true, to: to, packet: []byte("packet")}.encode())
	f.Add(forwardRequest{to: to}.encode())
	f.Add([]byte{0, 200, 1})
	f.Fuzz(func(t *testing.T, raw []byte) {
		l, err := decodeForwardRequest(raw)
		if err != nil {
			require.ErrorIs(t, err, errNoDestination)
			return
		}
		again, err := decodeForwardRequest(l.encode())
		require.NoError(t, err)
		require.Equal(t, l, again)
	})
}
