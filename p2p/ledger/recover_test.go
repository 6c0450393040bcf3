package ledger

import (
	"errors"
	"math"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/generations"
	"github.com/muster-edge/muster/p2p/ledger/storage"
	"github.com/muster-edge/muster/roles"
)

// recover recovers the node's ledger from snapshot c.
func (n *testNode) recover(c Snapshot, r Recovery, changes ...decisions.Op) Site {
	n.site.t.Helper()
	n.stop()
	site, err := Recover(n.config(), RecoveryOptions{From: c, Record: r, Changes: changes})
	require.NoError(n.site.t, err)
	n.restart()
	return site
}

func (n *testNode) mustSnapshot() Snapshot {
	n.site.t.Helper()
	c, err := n.Snapshot()
	require.NoError(n.site.t, err)
	return c
}

func (n *testNode) successors(peers ...*testNode) []Successor {
	var ids []peer.ID
	for _, p := range peers {
		ids = append(ids, p.id())
	}
	return n.Successors(testContext(n.site.t), ids, "")
}

// adopt makes the node follow the valid generation of a master.
func (n *testNode) adopt(master *testNode) {
	t := n.site.t
	t.Helper()
	all := n.successors(master)
	require.Len(t, all, 1)
	require.Equal(t, []peer.ID{master.id()}, all[0].Masters)
	require.Equal(t, master.Site().Generation, n.Status().Superseded)
	c, err := FetchSnapshot(testContext(t), n.host, master.id(), master.Site())
	require.NoError(t, err)
	n.adoptSnapshot(c)
}

func (n *testNode) adoptSnapshot(c Snapshot) {
	n.site.t.Helper()
	n.stop()
	require.NoError(n.site.t, Adopt(n.config(), c))
	n.restart()
}

// workerOp returns a change that demotes n to a worker.
func workerOp(t *testing.T, n *testNode) decisions.Op {
	t.Helper()
	v, err := roles.EncodeRecord(roles.RoleRecord{Role: roles.Worker, Reason: "lost"})
	require.NoError(t, err)
	return decisions.Op{Key: roles.RoleKey(nodeID(n.id())), Value: v}
}

// newSiteWithoutQuorum returns a site of three masters and a worker with one committed decision, after two masters have
// lost power.
func newSiteWithoutQuorum(t *testing.T) (s *testSite, survivor, worker *testNode, lost []*testNode) {
	s = newSite(t, 4, 3).found()
	index, err := s.coordinator().Propose(testContext(t), dnsTxn("before", "10.0.0.1", 0))
	require.NoError(t, err)
	s.waitForIndex(index)
	lost = s.nodes[1:3]
	for _, n := range lost {
		n.stop()
	}
	return s, s.nodes[0], s.nodes[3], lost
}

func TestRecover_LostMastersAdoptSurvivorsGeneration(t *testing.T) {
	s, survivor, follower, lost := newSiteWithoutQuorum(t)
	before, changes := survivor.List(""), []decisions.Op{workerOp(t, lost[0]), workerOp(t, lost[1])}
	next := survivor.recover(survivor.mustSnapshot(), Recovery{
		Kept: []string{survivor.id().String()}, Lost: []string{lost[0].id().String(), lost[1].id().String()},
	}, changes...)
	require.Equal(t, uint64(1), generations.Number(next.Generation))

	// The survivor commits alone immediately, and has all earlier entries.
	require.Equal(t, survivor, s.coordinator())
	index, err := survivor.Propose(testContext(t), dnsTxn("after", "10.0.0.2", 0))
	require.NoError(t, err)
	for _, e := range before {
		now, ok := survivor.View().Get(e.Key)
		require.True(t, ok, e.Key)
		if !slices.ContainsFunc(changes, func(op decisions.Op) bool { return op.Key == e.Key }) {
			require.Equal(t, e, now)
		}
	}
	require.Equal(t, []string{survivor.id().String()}, Recoveries(survivor.View())[0].Kept)

	// The lost masters return together. They are a quorum of the old generation until they discover the new one.
	for _, n := range lost {
		n.restart()
	}
	for _, n := range append(lost, follower) {
		n.adopt(survivor)
		require.Equal(t, next, n.Site())
		require.Nil(t, n.currentVoter(), "no longer a voter")
	}
	s.waitForIndex(index)
	for _, n := range append(lost, follower) {
		require.Equal(t, survivor.List(""), n.List(""))
		// The old Raft state is kept on disk.
		if n != follower {
			require.DirExists(t, filepath.Join(n.dir, storage.Dir))
		}
		_, err := n.Propose(testContext(t), dnsTxn("x", "10.0.0.1", 0))
		require.ErrorIs(t, err, ErrRefused, "the node is now a worker")
	}
}

func TestRecover_WorksFromFollowerReplica(t *testing.T) {
	s := newSite(t, 3, 1).found()
	index, err := s.coordinator().Propose(testContext(t), dnsTxn("before", "10.0.0.1", 0))
	require.NoError(t, err)
	s.waitForIndex(index)
	s.nodes[0].stop() // the sole voter is lost permanently
	successor, other := s.nodes[1], s.nodes[2]

	seen := successor.Survey(testContext(t))
	require.Len(t, seen, 2)
	c, err := FetchSnapshot(testContext(t), successor.host, other.id(), successor.Site())
	require.NoError(t, err)
	require.Equal(t, other.List(""), c.View().List(""))
	v, err := roles.EncodeRecord(roles.RoleRecord{Role: roles.Master})
	require.NoError(t, err)
	next := successor.recover(c, Recovery{}, workerOp(t, s.nodes[0]), decisions.Op{Key: roles.RoleKey(nodeID(successor.id())), Value: v})
	require.Equal(t, successor, s.coordinator())
	_, err = successor.Propose(testContext(t), dnsTxn("after", "10.0.0.1", 0))
	require.NoError(t, err)

	all := other.Successors(testContext(t), []peer.ID{successor.id()}, successor.id())
	require.Equal(t, []Successor{{Generation: next.Generation, By: successor.id(), Valid: true, Masters: []peer.ID{successor.id()}}}, all)
	other.adoptSnapshot(successor.mustSnapshot())
	s.waitForIndex(successor.Index())
	require.Equal(t, successor.List(""), other.List(""))
}

func TestRecover_IsAtomicUnderPowerCuts(t *testing.T) {
	cut := errors.New("power cut")
	for _, step := range []string{"replica.snapshot", "ledger.json"} {
		t.Run(step, func(t *testing.T) {
			s, survivor, _, _ := newSiteWithoutQuorum(t)
			before, c := survivor.Site(), survivor.mustSnapshot()
			config := survivor.config()
			survivor.stop()
			config.afterStep = func(name string) error {
				if name == step {
					return cut
				}
				return nil
			}
			_, err := Recover(config, RecoveryOptions{From: c})
			require.ErrorIs(t, err, cut)
			survivor.restart()
			if step != "ledger.json" {
				require.Equal(t, before, survivor.Site(), "unchanged")
				survivor.recover(survivor.mustSnapshot(), Recovery{})
			}
			require.Equal(t, uint64(1), generations.Number(survivor.Site().Generation))
			require.Equal(t, survivor, s.coordinator())
			_, err = survivor.Propose(testContext(t), dnsTxn("after", "10.0.0.2", 0))
			require.NoError(t, err)
			dirs, err := filepath.Glob(filepath.Join(survivor.dir, generationPrefix+"*"))
			require.NoError(t, err)
			require.Len(t, dirs, 1, "the interrupted generation is removed")
		})
	}
}

func TestAdopt_NeverVotesInOldGenerationAfterPowerCut(t *testing.T) {
	cut := errors.New("power cut")
	for _, step := range []string{"superseded", "replica.snapshot", "ledger.json"} {
		t.Run(step, func(t *testing.T) {
			s, survivor, follower, lost := newSiteWithoutQuorum(t)
			follower.stop()
			next := survivor.recover(survivor.mustSnapshot(), Recovery{}, workerOp(t, lost[0]), workerOp(t, lost[1]))
			s.coordinator()
			n := lost[0]
			n.restart()
			c := survivor.mustSnapshot()
			config := n.config()
			n.stop()
			config.afterStep = func(name string) error {
				if name == step {
					return cut
				}
				return nil
			}
			require.ErrorIs(t, Adopt(config, c), cut)
			n.restart()
			require.NoError(t, n.SetVoter(step == "ledger.json"))
			require.Equal(t, step == "ledger.json", n.currentVoter() != nil)
			if step != "ledger.json" {
				require.True(t, n.Status().Yielded)
				require.Equal(t, next.Generation, n.Status().Superseded)
				config := n.config()
				n.stop()
				require.NoError(t, Adopt(config, c))
				n.restart()
			}
			require.Equal(t, next, n.Site())
			require.False(t, n.Status().Yielded)
			s.waitForIndex(survivor.Index())
		})
	}
}

func TestRecover_ConcurrentRecoveriesStaySeparate(t *testing.T) {
	s, survivor, _, lost := newSiteWithoutQuorum(t)
	one := survivor.recover(survivor.mustSnapshot(), Recovery{})
	other := lost[0]
	other.restart()
	two := other.recover(other.mustSnapshot(), Recovery{})
	require.NotEqual(t, one, two)
	require.False(t, generations.Supersedes(one.Generation, two.Generation))
	require.False(t, generations.Supersedes(two.Generation, one.Generation))
	s.coordinator()
	require.Empty(t, survivor.successors(other))
	require.Zero(t, survivor.Status().Superseded)

	// A user resolves the conflict with another recovery, which supersedes both.
	eventually(t, "each side commits independently",
		func() bool { return survivor.IsCoordinator() && other.IsCoordinator() })
	survivor.recover(survivor.mustSnapshot(), Recovery{})
	other.adopt(survivor)
	require.Len(t, Recoveries(other.View()), 2)
}

func TestRecover_RefusesOpenOrForeignLedger(t *testing.T) {
	s, survivor, _, _ := newSiteWithoutQuorum(t)
	c := survivor.mustSnapshot()
	_, err := Recover(survivor.config(), RecoveryOptions{From: c})
	require.ErrorContains(t, err, "in use by another process")
	outsider := s.addNode("elsewhere")
	outsider.join(Site{ID: "another"})
	config := outsider.config()
	outsider.stop()
	_, err = Recover(config, RecoveryOptions{From: c})
	require.ErrorContains(t, err, "this node belongs to")
	require.Error(t, Adopt(config, c))
	_, err = os.Stat(filepath.Join(outsider.dir, generationPrefix+"1"))
	require.ErrorIs(t, err, os.ErrNotExist)
}

func TestSupersedes_RejectsImplausibleGeneration(t *testing.T) {
	require.False(t, generations.Supersedes(math.MaxUint64, 0))
	require.False(t, generations.Supersedes(math.MaxUint64, 5<<32))
	require.True(t, generations.Supersedes(6<<32|7, 5<<32|9))
	require.True(t, generations.Supersedes(1024<<32, 0))
	require.False(t, generations.Supersedes((1024+1)<<32, 0))
	require.True(t, generations.Supersedes(generations.Next(1024<<32), 1024<<32))
}

func TestRecover_ExceedsHighestKnownGeneration(t *testing.T) {
	_, survivor, _, _ := newSiteWithoutQuorum(t)
	c := survivor.mustSnapshot()
	config := survivor.config()
	survivor.stop()
	next, err := Recover(config, RecoveryOptions{From: c, HighestGeneration: 7 << 32})
	require.NoError(t, err)
	require.Equal(t, uint64(8), generations.Number(next.Generation))
	require.Equal(t, "8-", generations.Format(next.Generation)[:2])
	require.Equal(t, "0", generations.Format(0))
	survivor.restart()
	_, err = Join(survivor.config(), Site{ID: next.ID})
	require.ErrorContains(t, err, "newer than")
}

func TestSurvey_OmitsUnresponsiveNode(t *testing.T) {
	s := newSite(t, 2, 1).found()
	s.waitForIndex(s.coordinator().Index())
	unresponsive := s.nodes[1]
	unresponsive.host.RemoveHandler(protocolFollow)
	unresponsive.host.Handle(protocolFollow, p2p.AccessMember, func(s network.Stream) { _ = s.Reset() })
	seen := s.nodes[0].Survey(testContext(t))
	require.Len(t, seen, 1)
	require.Equal(t, s.nodes[0].id(), seen[0].Node)
	_, err := FetchSnapshot(testContext(t), s.nodes[0].host, unresponsive.id(), s.nodes[0].Site())
	require.Error(t, err)
}
