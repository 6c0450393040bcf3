package ledger

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/repair/repairtest"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/replica"
	"github.com/muster-edge/muster/p2p/ledger/storage"
	"github.com/muster-edge/muster/p2p/ledger/voter"
	"github.com/muster-edge/muster/roles"
)

func TestLedger_CommitsGenesisRecordFirst(t *testing.T) {
	for _, tt := range []struct{ founders, masters int }{{1, 1}, {2, 1}, {4, 3}, {6, 5}} {
		s := newSite(t, tt.founders, tt.masters).found()
		c := s.coordinator()
		s.waitForIndex(c.Index())
		for _, n := range s.nodes {
			g, ok := n.View().Genesis()
			require.True(t, ok)
			require.Equal(t, roles.Genesis(s.cert.Genesis), g)
			require.Len(t, n.List(""), 2, "only the genesis and grace period records exist")
			require.Equal(t, n.List("")[0].Index, n.Index())
		}
		for _, n := range s.nodes {
			n.stop()
		}
	}
}

func TestLedger_FounderReachesMastersBeforeTheyAdvertiseSite(t *testing.T) {
	s := newSite(t, 3, 1)
	for _, n := range s.nodes {
		n.host.SetInfo(p2p.PeerInfo{})
	}
	s.found()
	s.waitForIndex(s.coordinator().Index())
}

func TestPropose_ReadsItsOwnWrite(t *testing.T) {
	s := newSite(t, 4, 3).found()
	s.coordinator()
	for i, n := range s.nodes {
		if i == 3 {
			break // not a master
		}
		index, err := n.Propose(testContext(t), dnsTxn("a", "10.0.0.1", n.View().IndexOf(roles.DNSKey("a"))))
		require.NoError(t, err)
		e, ok := n.View().Get(roles.DNSKey("a"))
		require.True(t, ok)
		require.Equal(t, index, e.Index)
		require.Equal(t, string(n.id()), e.Author)
		s.waitForIndex(index)
	}
}

func TestLedger_FailsOverWhenCoordinatorStops(t *testing.T) {
	s := newSite(t, 4, 3).found()
	old := s.coordinator()
	first, err := old.Propose(testContext(t), dnsTxn("a", "10.0.0.1", 0))
	require.NoError(t, err)
	old.stop()

	now := s.coordinator()
	require.NotEqual(t, old.id(), now.id())
	_, ok := now.View().Get(roles.DNSKey("a"))
	require.True(t, ok, "a coordinator holds everything that was committed")
	second, err := now.Propose(testContext(t), dnsTxn("a", "10.0.0.2", first))
	require.NoError(t, err)
	s.waitForIndex(second)

	old.restart()
	s.waitForIndex(second)
	third, err := old.Propose(testContext(t), dnsTxn("b", "10.0.0.2", 0))
	require.NoError(t, err)
	s.waitForIndex(third)
}

// Several voters that start together cause failed campaigns. A voter that is partitioned soon afterwards must still
// notice that it has no leader, or it would reject all other candidates.
func TestLedger_DetectsPartitionAfterFailedCampaign(t *testing.T) {
	s := newSite(t, 3, 3).found()
	c := s.coordinator()
	for _, n := range s.nodes {
		if n != c {
			n.currentVoter().Campaign()
		}
	}
	eventually(t, "all nodes agree on the coordinator", func() bool {
		known := map[peer.ID]int{}
		for _, n := range s.nodes {
			id, _ := n.Coordinator()
			known[id]++
		}
		return len(known) == 1 && known[""] == 0
	})
	for _, n := range s.nodes {
		s.net.Isolate(n.id())
	}
	for _, n := range s.nodes {
		eventually(t, "the node has no coordinator", func() bool { return !n.Status().HasQuorum })
	}
}

// transferLeadership moves leadership away from n. It retries, because Raft allows a transfer one election timeout,
// which a slow disk can exceed.
func transferLeadership(t *testing.T, n *testNode) {
	t.Helper()
	eventually(t, "the coordinator transfers leadership", func() bool {
		return n.TransferLeadership(testContext(t), "") == nil || !n.IsCoordinator()
	})
}

func TestLedger_TransfersLeadershipOnRequest(t *testing.T) {
	s := newSite(t, 3, 3).found()
	old := s.coordinator()
	transferLeadership(t, old)
	eventually(t, "another coordinator", func() bool {
		return slices.ContainsFunc(s.nodes, func(n *testNode) bool { return n != old && n.IsCoordinator() })
	})
	require.False(t, old.IsCoordinator())
	require.Error(t, old.TransferLeadership(testContext(t), ""))
}

// Raft can stay in a failed transfer for good, and then refuses all entries when it leads again (hashicorp/raft#696).
func TestLedger_LeadsAgainAfterFailedTransfers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3, 3)
		s.timing = DefaultTiming()
		leader := s.found().coordinator()
		lagging := s.nodes[(slices.Index(s.nodes, leader)+1)%len(s.nodes)]
		for i := range 20 { // the fault depends on a random choice in Raft
			s.net.Isolate(lagging.id())
			index, err := leader.Propose(testContext(t), dnsTxn(fmt.Sprint("a", i), "10.0.0.1", 0))
			require.NoError(t, err)
			time.Sleep(3 * time.Minute) // until replication has backed off
			require.Error(t, leader.TransferLeadership(testContext(t), lagging.id()))
			synctest.Wait()
			s.net.Isolate(leader.id())
			_ = leader.TransferLeadership(testContext(t), lagging.id()) // the leader steps down meanwhile
			time.Sleep(time.Minute)
			s.net.Heal()
			s.waitForIndex(index)
			eventually(t, "the former leader is the coordinator again", func() bool {
				for _, n := range s.nodes {
					if n != leader && n.IsCoordinator() {
						_ = n.TransferLeadership(testContext(t), leader.id()) // retried
					}
				}
				return leader.IsCoordinator()
			})
		}
	})
}

func TestLedger_ServesReadsFromDiskWithoutPeers(t *testing.T) {
	s := newSite(t, 4, 3).found()
	c := s.coordinator()
	index, err := c.Propose(testContext(t), dnsTxn("a", "10.0.0.1", 0))
	require.NoError(t, err)
	s.waitForIndex(index)
	for _, n := range s.nodes {
		n.stop()
	}
	for _, n := range s.nodes {
		n.restart()
		require.Equal(t, index, n.Index(), "readable immediately, without peers")
		_, ok := n.View().Get(roles.DNSKey("a"))
		require.True(t, ok)
		require.False(t, n.IsCoordinator())
		n.stop()
	}
	for _, n := range slices.Backward(s.nodes) {
		n.restart()
	}
	again, err := s.coordinator().Propose(testContext(t), dnsTxn("b", "10.0.0.1", 0))
	require.NoError(t, err)
	s.waitForIndex(again)
}

func TestLedger_OfflineNodesCatchUpByLogOrSnapshot(t *testing.T) {
	repairtest.SkipSyncs(t)
	s := newSite(t, 4, 3)
	s.timing.SnapshotThreshold = 16
	s.timing.TrailingLogs = 4
	s.timing.SnapshotInterval = 50 * time.Millisecond
	s.found()
	c := s.coordinator()
	follower := s.nodes[3]
	voter := s.nodes[0]
	if voter == c {
		voter = s.nodes[1]
	}
	for _, many := range []int{3, 512 + 50} {
		voter.stop()
		follower.stop()
		var index uint64
		for i := range many {
			name := fmt.Sprintf("d%d-%d", many, i)
			var err error
			index, err = c.Propose(testContext(t), dnsTxn(name, "10.0.0.1", 0))
			require.NoError(t, err)
		}
		voter.restart()
		follower.restart()
		s.waitForIndex(index)
		require.Equal(t, c.List(""), voter.List(""))
		require.Equal(t, c.List(""), follower.List(""))
	}
}

func TestPropose_AppliesRetriedTransactionOnce(t *testing.T) {
	s := newSite(t, 3, 3).found()
	c := s.coordinator()
	txn := dnsTxn("a", "10.0.0.1", 0)
	txn.ID = decisions.NewTxnID()
	first, err := c.Propose(testContext(t), txn)
	require.NoError(t, err)
	again, err := c.Propose(testContext(t), txn)
	require.NoError(t, err)
	require.Equal(t, first, again)

	s.waitForIndex(first)
	for _, n := range s.nodes {
		if n == c {
			transferLeadership(t, n)
		}
	}
	eventually(t, "another coordinator", func() bool {
		return slices.ContainsFunc(s.nodes, func(n *testNode) bool { return n != c && n.IsCoordinator() })
	})
	again, err = c.Propose(testContext(t), txn)
	require.NoError(t, err)
	require.Equal(t, first, again, "a new coordinator also deduplicates it")
}

func TestPropose_ConflictNamesKeyAndUpdatesReplica(t *testing.T) {
	s := newSite(t, 3, 3).found()
	c := s.coordinator()
	index, err := c.Propose(testContext(t), dnsTxn("a", "10.0.0.1", 0))
	require.NoError(t, err)
	for _, n := range s.nodes {
		_, err := n.Propose(testContext(t), dnsTxn("a", "10.0.0.2", 0))
		require.ErrorIs(t, err, ErrConflict)
		require.ErrorContains(t, err, roles.DNSKey("a"))
		require.Equal(t, index, n.View().IndexOf(roles.DNSKey("a")))
		_, err = n.Propose(testContext(t), dnsTxn("a", "no address", 0))
		require.ErrorIs(t, err, ErrConflict, "a stale proposal conflicts before it is validated")
	}
}

func TestPropose_StoresNormalizedRecord(t *testing.T) {
	s := newSite(t, 3, 3).found()
	text := `{"A":["10.0.0.9"], "a":["10.0.0.1"], "newer":{"b":1}}`
	_, err := s.coordinator().Propose(testContext(t), decisions.Txn{}.Set(roles.DNSKey("a"), []byte(text)))
	require.NoError(t, err)
	for _, n := range s.nodes {
		eventually(t, "the entry on every disk", func() bool { return n.View().IndexOf(roles.DNSKey("a")) > 0 })
		kept, _ := n.View().Get(roles.DNSKey("a"))
		require.Equal(t, `{"a":["10.0.0.1"],"newer":{"b":1},"version":1}`, string(kept.Value))
	}
}

func TestLedger_IsReadOnlyWithoutQuorum(t *testing.T) {
	s := newSite(t, 3, 3)
	s.timing.ProposeTimeout = time.Second
	s.found()
	c := s.coordinator()
	first := dnsTxn("a", "10.0.0.1", 0)
	first.ID = decisions.NewTxnID()
	var index uint64
	eventually(t, "a first commit", func() (done bool) {
		var err error
		index, err = c.Propose(testContext(t), first)
		return err == nil
	})
	c = s.coordinator()
	s.net.Isolate(c.id())
	eventually(t, "the old coordinator steps down", func() bool { return !c.IsCoordinator() && !c.Status().HasQuorum })
	txn := dnsTxn("b", "10.0.0.1", 0)
	txn.ID = decisions.NewTxnID()
	_, err := c.Propose(testContext(t), txn)
	require.ErrorIs(t, err, ErrNoQuorum)
	require.True(t, c.Status().isBlocked())
	require.Equal(t, index, c.View().IndexOf(roles.DNSKey("a")))

	s.net.Heal()
	eventually(t, "a coordinator again", func() bool { return c.Status().HasQuorum })
	eventually(t, "the retried proposal commits", func() bool {
		_, err := c.Propose(testContext(t), txn)
		return err == nil
	})
	eventually(t, "no wait reasons remain", func() bool { return !c.Status().isBlocked() })
}

// isBlocked reports whether something keeps a node from committing or replicating.
func (s Status) isBlocked() bool {
	return s.Superseded > 0 || s.WriteErr != nil || !s.HasQuorum || s.UnverifiedIndex > 0 ||
		!s.Voter && s.Upstream == "" || s.Lag > 0
}

// The masters increment a counter with compare-and-set during random partitions. The final value must be the number of
// acknowledged increments, plus at most those with an unknown outcome.
func TestLedger_AppliesAckedWritesExactlyOnceUnderPartitions(t *testing.T) {
	s := newSite(t, 5, 3)
	s.timing.ProposeTimeout = 3 * time.Second
	s.found()
	s.coordinator()
	type tally struct{ acknowledged, unknown int }
	tallies := make([]tally, 3)
	ctx, cancel := context.WithTimeout(t.Context(), 6*time.Second)
	defer cancel()
	var work sync.WaitGroup
	for i, n := range s.nodes[:3] {
		work.Go(func() {
			for ctx.Err() == nil {
				r, _, err := roles.Read[roles.DNS](n.View(), roles.DNSKey("count"))
				if err != nil {
					t.Error(err)
					return
				}
				var v int
				if len(r.Value.A) > 0 {
					v = counterValue(t, r.Value)
				}
				_, err = n.Propose(ctx, dnsTxn("count",
					netip.AddrFrom4([4]byte{10, 0, byte((v + 1) >> 8), byte(v + 1)}).String(), r.Index))
				switch {
				case err == nil:
					tallies[i].acknowledged++
				case errors.Is(err, ErrConflict):
				default:
					tallies[i].unknown++
				}
			}
		})
	}
	rng := rand.New(rand.NewPCG(1, 2))
	for ctx.Err() == nil {
		a, b := s.nodes[rng.IntN(5)], s.nodes[rng.IntN(5)]
		switch rng.IntN(3) {
		case 0:
			s.net.Isolate(a.id())
		case 1:
			if a != b {
				s.net.Cut(a.id(), b.id())
			}
		}
		_ = process.Sleep(ctx, time.Duration(rng.IntN(300))*time.Millisecond)
		s.net.Heal()
		_ = process.Sleep(ctx, time.Duration(rng.IntN(300))*time.Millisecond)
	}
	work.Wait()
	s.net.Heal()
	end := dnsTxn("end", "10.0.0.1", 0)
	end.ID = decisions.NewTxnID()
	var index uint64
	eventually(t, "a final commit", func() (ok bool) {
		var err error
		index, err = s.coordinator().Propose(testContext(t), end)
		return err == nil
	})
	s.waitForIndex(index)
	var sum tally
	for _, w := range tallies {
		sum.acknowledged += w.acknowledged
		sum.unknown += w.unknown
	}
	r, _, err := roles.Read[roles.DNS](s.nodes[0].View(), roles.DNSKey("count"))
	require.NoError(t, err)
	v := counterValue(t, r.Value)
	require.GreaterOrEqual(t, v, sum.acknowledged)
	require.LessOrEqual(t, v, sum.acknowledged+sum.unknown)
	t.Logf("value %d, acknowledged %d, unknown %d", v, sum.acknowledged, sum.unknown)
	for _, n := range s.nodes {
		require.Equal(t, s.nodes[0].List(""), n.List(""))
	}
}

func counterValue(t *testing.T, d roles.DNS) int {
	a, err := netip.ParseAddr(d.A[0])
	if err != nil {
		t.Error(err)
		return 0
	}
	b := a.As4()
	return int(b[2])<<8 | int(b[3])
}

func TestFound_RefusesMasterThatWasWiped(t *testing.T) {
	s := newSite(t, 3, 3).found()
	s.waitForIndex(s.coordinator().Index())
	n := s.nodes[0]
	n.stop()
	// After a full wipe, the node has a new storage ID and is no longer a voter.
	require.NoError(t, os.RemoveAll(n.dir))
	_, err := Open(n.config())
	require.ErrorIs(t, err, ErrNoLedger)
	_, err = Found(n.config(), s.cert)
	require.ErrorContains(t, err, "storage was replaced during the bootstrap")
	n.host = s.net.Host(n.id(), s.cert.Genesis.Site)
	n.join(Site{ID: s.cert.Genesis.Site})
	s.waitForIndex(s.coordinator().Index())
	require.False(t, n.Status().Voter)
}

func TestLedger_SurvivesPowerCutDuringRaftBootstrap(t *testing.T) {
	s := newSite(t, 1, 1)
	n := s.nodes[0]
	m, err := foundingMeta(n.config(), s.cert)
	require.NoError(t, err)
	require.NoError(t, writeMeta(n.dir, m))
	// The power fails after the term is written, and before the configuration is.
	require.NoError(t, storage.Create(n.dir, raft.ServerID(m.Server), storage.Origin{}, voter.Logger(n.config().Log)))

	n.restart()
	require.Equal(t, n, s.coordinator())
	_, founded := n.View().Get(roles.KeyGenesis)
	require.True(t, founded)
}

func TestFollow_EmptyReplicaSyncsFromAnyPeer(t *testing.T) {
	s := newSite(t, 2, 1).found()
	c := s.coordinator()
	s.waitForIndex(c.Index())
	n := s.addNode("late")
	for _, o := range s.nodes[:2] {
		if o != c {
			s.net.Cut(c.id(), n.id()) // only another follower is reachable
		}
	}
	n.join(c.Site())
	s.waitForIndex(c.Index())
	require.Equal(t, c.List(""), n.List(""))
	eventually(t, "the node reports a wait reason", func() bool { return n.Status().isBlocked() })
	s.net.Heal()
	index, err := c.Propose(testContext(t), dnsTxn("a", "10.0.0.1", 0))
	require.NoError(t, err)
	s.waitForIndex(index)
	eventually(t, "the coordinator is known", func() bool { id, ok := n.Coordinator(); return ok && id == c.id() })
	require.False(t, n.Status().isBlocked())
}

func TestFollow_DropsServerThatGossipReportsDead(t *testing.T) {
	s := newSite(t, 4, 3)
	s.timing.KeepaliveInterval = time.Hour // rule out the keepalive timeout
	s.found()
	s.waitForIndex(s.coordinator().Index())
	follower := s.nodes[3]
	server := func() peer.ID {
		follower.followClient.mu.Lock()
		defer follower.followClient.mu.Unlock()
		return follower.followClient.server
	}
	eventually(t, "it follows a master", func() bool { return server() != "" })
	lost := server()
	follower.ReportDead(lost, time.Now().Add(-time.Hour))
	require.Never(t, func() bool { return server() != lost },
		10*s.timing.FollowRetryInterval, s.timing.FollowRetryInterval, "a stream younger than the death")
	follower.ReportDead(lost, time.Now())
	eventually(t, "it follows another master", func() bool { now := server(); return now != "" && now != lost })
	require.Contains(t, Masters(follower.View()), server())
}

func TestFollow_RejectsOutsiderThatClaimsTheSite(t *testing.T) {
	s := newSite(t, 2, 1).found()
	c := s.coordinator()
	s.waitForIndex(c.Index())
	follower := s.nodes[1]
	before := follower.List("")

	// The outsider advertises a ledger with the same site ID and a higher index, while the master is down.
	outsider := s.addNode("stranger")
	outsider.join(c.Site())
	s.waitForIndex(c.Index())
	require.NoError(t,
		outsider.replica.Follow([]replica.Command{{Prev: outsider.Index(), Index: 1000, Data: forgedPromotion(t, outsider)}}))
	require.Equal(t, uint64(1000), outsider.Index())
	c.stop()

	for range 3 {
		require.Error(t, follower.authorize(testContext(t), outsider.id()))
		changed := follower.Changed()
		select {
		case <-changed:
		case <-time.After(5 * s.timing.FollowRetryInterval):
		}
	}
	require.Equal(t, before, follower.List(""))
	require.NotContains(t, Masters(follower.View()), outsider.id())
}

// forgedPromotion returns a forged command that makes n a master.
func forgedPromotion(t *testing.T, n *testNode) []byte {
	t.Helper()
	v, err := roles.EncodeRecord(roles.RoleRecord{Role: roles.Master})
	require.NoError(t, err)
	data, err := decisions.EncodeCommand(decisions.Command{
		Author: n.id(), Txn: decisions.Txn{ID: decisions.NewTxnID()}.Set(roles.RoleKey(nodeID(n.id())), v),
	})
	require.NoError(t, err)
	return data
}
