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

// useSparseTopology has members connected to their neighbours alone, the first few being the masters. Whoever asks for another
// connection has it after a moment.
func (lab *testCluster) useSparseTopology(masters int) {
	var all []peer.ID
	for _, id := range lab.ids {
		all = append(all, id.ID())
	}
	near := map[peer.ID]*p2p.Topology{}
	for _, a := range all {
		near[a] = p2p.NewTopology(a, all, all[:masters])
		for _, b := range all {
			if near[a].IsIndirect(b) {
				lab.lan.disconnected[[2]peer.ID{a, b}] = true
			}
		}
	}
	lab.topologies = func(self peer.ID) *p2p.Topology { return near[self] }
}

// connect is a dial that takes a moment.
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

// blackhole is a power cut that no connection tells of.
func (lab *testCluster) blackhole(nodes ...int) {
	lab.lan.mu.Lock()
	defer lab.lan.mu.Unlock()
	for _, i := range nodes {
		lab.lan.blackholed[lab.ids[i].ID()] = true
	}
}

// requireDead waits until all others hold these nodes dead, and none ever held another one dead.
func (lab *testCluster) requireDead(within time.Duration, dead ...int) time.Duration {
	lab.t.Helper()
	return lab.await(within, "dead everywhere", func() bool {
		missed, wronged := lab.checkVerdicts(dead)
		require.Empty(lab.t, wronged, "a node is held dead, and lives")
		return len(missed) == 0
	})
}

// checkVerdicts returns {who, of whom} does not know yet that a node is dead, and who takes a living one for dead.
func (lab *testCluster) checkVerdicts(dead []int) (missed, wronged [][2]int) {
	for at := range lab.nodes {
		for of := range lab.nodes {
			if slices.Contains(dead, at) || at == of {
				continue
			}
			switch isDead := lab.status(at, of) == Dead; {
			case isDead && !slices.Contains(dead, of):
				wronged = append(wronged, [2]int{at, of})
			case !isDead && slices.Contains(dead, of):
				missed = append(missed, [2]int{at, of})
			}
		}
	}
	return missed, wronged
}

func TestDeathsAreNoticedThroughHubs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lab := newTestCluster(t, 16)
		defer lab.close()
		lab.useSparseTopology(3)
		lab.startAll()
		lab.blackhole(15)
		took := lab.requireDead(20*time.Second, 15)
		t.Logf("a worker: noticed by all after %v", took)
		require.Zero(t, lab.lan.dials.Load(), "nobody needed another connection")
		lab.blackhole(0)
		took = lab.requireDead(20*time.Second, 15, 0)
		t.Logf("a master, which is a hub: noticed by all after %v", took)
	})
}

func TestWorkersFindEachOtherWhenAllHubsDieAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lab := newTestCluster(t, 16)
		defer lab.close()
		lab.useSparseTopology(3)
		lab.startAll()
		lab.blackhole(0, 1, 2)
		// A worker may hold another one dead for a moment, whom it knew through the hubs alone. Nobody decides anything by
		// that: the masters are hubs. The two meet when lost peers are dialled again.
		took := lab.await(time.Minute, "the hubs dead everywhere, and nobody else", func() bool {
			missed, wronged := lab.checkVerdicts([]int{0, 1, 2})
			return len(missed)+len(wronged) == 0
		})
		t.Logf("noticed by all after %v, with %d connections more", took, lab.lan.dials.Load())
		time.Sleep(time.Minute)
		lab.requireDead(time.Second, 0, 1, 2)
	})
}

// Handshakes with everybody would keep a busy site busy.
func TestSlowHubsAreNoReasonToConnectToEverybody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lab := newTestCluster(t, 40)
		defer lab.close()
		lab.useSparseTopology(3)
		lab.startAll()
		lab.lan.mu.Lock()
		lab.lan.slow = map[peer.ID]bool{}
		for _, id := range lab.ids[:3] {
			lab.lan.slow[id.ID()] = true
		}
		lab.lan.mu.Unlock()
		time.Sleep(time.Minute)
		lab.requireDead(time.Second)
		t.Logf("%d connections more", lab.lan.dials.Load())
		require.Less(t, lab.lan.dials.Load(), int64(200))
		lab.blackhole(39)
		took := lab.requireDead(30*time.Second, 39)
		t.Logf("a death is noticed by all after %v", took)
	})
}

func TestAPartitionOfNeighboursHeals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lab := newTestCluster(t, 16)
		defer lab.close()
		lab.useSparseTopology(3)
		lab.startAll()
		var left []peer.ID
		for _, id := range lab.ids[:8] { // all masters, and some workers
			left = append(left, id.ID())
		}
		lab.lan.setCut(func(a, b peer.ID) bool { return slices.Contains(left, a) != slices.Contains(left, b) })
		lab.requireSeen(time.Minute, 8)
		time.Sleep(time.Minute) // memberlist has forgotten the dead
		require.NoError(t, lab.facts[15].Publish([]byte(`{"said":"during the cut"}`)))
		lab.lan.setCut(func(a, b peer.ID) bool { return false })
		lab.requireSeen(30*time.Second, 16)
		lab.requireFact(3, 15, `{"said":"during the cut"}`)
		lab.requireFact(12, 15, `{"said":"during the cut"}`)
	})
}

func TestFactsReachWhoeverIsFar(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lab := newTestCluster(t, 16)
		defer lab.close()
		lab.useSparseTopology(1)
		lab.startAll()
		require.NoError(t, lab.facts[15].Publish([]byte(`"news"`)))
		for at := range lab.nodes {
			lab.requireFact(at, 15, `"news"`)
		}
		stranger := identitytest.FromSeed(t, 99)
		_, err := lab.facts[10].Merge(factOf(t, stranger, `"never gossiped"`))
		require.NoError(t, err)
		took := lab.await(time.Minute, "everywhere", func() bool {
			return !slices.ContainsFunc(lab.facts, func(f *facts.Store) bool { return f.Digest()[stranger.ID()] != 1 })
		})
		t.Logf("a fact that was not gossiped is everywhere after %v", took)
	})
}

func TestHubsOfAnEarlierVersionAreDoneWithout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lab := newTestCluster(t, 12)
		defer lab.close()
		lab.useSparseTopology(3)
		near := lab.topologies
		lab.topologies = func(self peer.ID) *p2p.Topology {
			if slices.ContainsFunc(lab.ids[:3], func(id *identity.Identity) bool { return id.ID() == self }) {
				return nil
			}
			return near(self)
		}
		lab.startAll()
		time.Sleep(time.Minute)
		lab.requireDead(time.Second)
		require.NotZero(t, lab.lan.dials.Load())
	})
}

func TestAHubThatDoesNotAnswerRests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHubHealth()
		require.False(t, h.isBackingOff("hub"))
		h.backOff("hub", true)
		time.Sleep(hubBackoff - time.Millisecond)
		require.True(t, h.isBackingOff("hub"))
		require.True(t, h.isSlow("hub"))
		time.Sleep(time.Millisecond)
		require.False(t, h.isBackingOff("hub"))
		require.False(t, h.isSlow("hub"))

		require.False(t, h.seenRecently("hub"), "it is asked to answer")
		h.markSeen("hub")
		time.Sleep(hubLivenessTTL - time.Millisecond)
		require.True(t, h.seenRecently("hub"))
		time.Sleep(time.Millisecond)
		require.False(t, h.seenRecently("hub"))
	})
}

func FuzzOpenLetter(f *testing.F) {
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
