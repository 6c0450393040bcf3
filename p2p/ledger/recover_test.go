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
	"github.com/muster-edge/muster/p2p/ledger/voter"
	"github.com/muster-edge/muster/roles"
)

// recover takes the node's ledger through a recovery of c.
func (n *testNode) recover(c Copy, r Recovery, changes ...decisions.Op) Site {
	n.site.t.Helper()
	n.stop()
	site, err := Recover(n.config(), RecoveryOrder{From: c, Record: r, Changes: changes})
	require.NoError(n.site.t, err)
	n.restart()
	return site
}

func (n *testNode) copyNow() Copy {
	n.site.t.Helper()
	c, err := n.Copy()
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
	c, err := FetchCopy(testContext(t), n.host, master.id(), master.Site())
	require.NoError(t, err)
	n.adoptCopy(c)
}

func (n *testNode) adoptCopy(c Copy) {
	n.site.t.Helper()
	n.stop()
	require.NoError(n.site.t, Adopt(n.config(), c))
	n.restart()
}

// worker is a change that takes a node's master role.
func worker(t *testing.T, n *testNode) decisions.Op {
	t.Helper()
	v, err := roles.EncodeRecord(roles.RoleRecord{Role: roles.Worker, Reason: "lost"})
	require.NoError(t, err)
	return decisions.Op{Key: roles.RoleKey(nodeID(n.id())), Value: v}
}

// lostMajority is a site of three masters and a worker with a decision, of which
// two masters lose power for good. The survivor is the first, the worker last.
func lostMajority(t *testing.T) (s *testSite, survivor, worker *testNode, lost []*testNode) {
	s = newSite(t, 4, 3).found()
	index, err := s.coordinator().Propose(testContext(t), dns("before", "10.0.0.1", 0))
	require.NoError(t, err)
	s.settled(index)
	lost = s.nodes[1:3]
	for _, n := range lost {
		n.stop()
	}
	return s, s.nodes[0], s.nodes[3], lost
}

func TestS7RecoveryGoesOnFromTheSurvivorAndTheLostMastersGiveWay(t *testing.T) {
	s, survivor, follower, lost := lostMajority(t)
	before, changes := survivor.List(""), []decisions.Op{worker(t, lost[0]), worker(t, lost[1])}
	next := survivor.recover(survivor.copyNow(), Recovery{
		Kept: []string{survivor.id().String()}, Lost: []string{lost[0].id().String(), lost[1].id().String()},
	}, changes...)
	require.Equal(t, uint64(1), generations.Number(next.Generation))

	// It decides at once, alone, with all that was decided before.
	require.Equal(t, survivor, s.coordinator())
	index, err := survivor.Propose(testContext(t), dns("after", "10.0.0.2", 0))
	require.NoError(t, err)
	for _, e := range before {
		now, ok := survivor.View().Get(e.Key)
		require.True(t, ok, e.Key)
		if !slices.ContainsFunc(changes, func(op decisions.Op) bool { return op.Key == e.Key }) {
			require.Equal(t, e, now)
		}
	}
	require.Equal(t, []string{survivor.id().String()}, Recoveries(survivor.View())[0].Kept)

	// The lost masters come back together: a quorum of the old generation, until
	// they meet the new one.
	for _, n := range lost {
		n.restart()
	}
	for _, n := range append(lost, follower) {
		n.adopt(survivor)
		require.Equal(t, next, n.Site())
		require.Nil(t, n.voting(), "it votes no more")
	}
	s.settled(index)
	for _, n := range append(lost, follower) {
		require.Equal(t, survivor.List(""), n.List(""))
		// What it voted with is set aside and not deleted.
		if n != follower {
			require.DirExists(t, filepath.Join(n.dir, voter.Dir))
		}
		_, err := n.Propose(testContext(t), dns("x", "10.0.0.1", 0))
		require.ErrorIs(t, err, ErrRefused, "a worker now")
	}
}

func TestRecoveryWorksFromAFollowersCopy(t *testing.T) { // S3
	s := newSite(t, 3, 1).found()
	index, err := s.coordinator().Propose(testContext(t), dns("before", "10.0.0.1", 0))
	require.NoError(t, err)
	s.settled(index)
	s.nodes[0].stop() // the sole voter, for good
	heir, other := s.nodes[1], s.nodes[2]

	seen := heir.Survey(testContext(t))
	require.Len(t, seen, 2)
	c, err := FetchCopy(testContext(t), heir.host, other.id(), heir.Site())
	require.NoError(t, err)
	require.Equal(t, other.List(""), c.View().List(""))
	v, err := roles.EncodeRecord(roles.RoleRecord{Role: roles.Master})
	require.NoError(t, err)
	next := heir.recover(c, Recovery{}, worker(t, s.nodes[0]), decisions.Op{Key: roles.RoleKey(nodeID(heir.id())), Value: v})
	require.Equal(t, heir, s.coordinator())
	_, err = heir.Propose(testContext(t), dns("after", "10.0.0.1", 0))
	require.NoError(t, err)

	all := other.Successors(testContext(t), []peer.ID{heir.id()}, heir.id())
	require.Equal(t, []Successor{{Generation: next.Generation, By: heir.id(), Valid: true, Masters: []peer.ID{heir.id()}}}, all)
	other.adoptCopy(heir.copyNow())
	s.settled(heir.Index())
	require.Equal(t, heir.List(""), other.List(""))
}

func TestS7AfterAPowerCutAtAnyStepOfRecoveryThereIsTheOldGenerationOrTheNew(t *testing.T) {
	cut := errors.New("power cut")
	for _, step := range []string{"copy.snapshot", "raft", "ledger.json"} {
		t.Run(step, func(t *testing.T) {
			s, survivor, _, _ := lostMajority(t)
			before, c := survivor.Site(), survivor.copyNow()
			config := survivor.config()
			survivor.stop()
			config.step = func(name string) error {
				if name == step {
					return cut
				}
				return nil
			}
			_, err := Recover(config, RecoveryOrder{From: c})
			require.ErrorIs(t, err, cut)
			survivor.restart()
			if step != "ledger.json" {
				require.Equal(t, before, survivor.Site(), "as it was")
				survivor.recover(survivor.copyNow(), Recovery{})
			}
			require.Equal(t, uint64(1), generations.Number(survivor.Site().Generation))
			require.Equal(t, survivor, s.coordinator())
			_, err = survivor.Propose(testContext(t), dns("after", "10.0.0.2", 0))
			require.NoError(t, err)
			folders, err := filepath.Glob(filepath.Join(survivor.dir, generationPrefix+"*"))
			require.NoError(t, err)
			require.Len(t, folders, 1, "nothing is left of what was cut")
		})
	}
}

func TestS7AfterAPowerCutAtAnyStepOfGivingWayANodeNeverVotesAgain(t *testing.T) {
	cut := errors.New("power cut")
	for _, step := range []string{"superseded", "copy.snapshot", "ledger.json"} {
		t.Run(step, func(t *testing.T) {
			s, survivor, follower, lost := lostMajority(t)
			follower.stop()
			next := survivor.recover(survivor.copyNow(), Recovery{}, worker(t, lost[0]), worker(t, lost[1]))
			s.coordinator()
			n := lost[0]
			n.restart()
			c := survivor.copyNow()
			config := n.config()
			n.stop()
			config.step = func(name string) error {
				if name == step {
					return cut
				}
				return nil
			}
			require.ErrorIs(t, Adopt(config, c), cut)
			n.restart()
			require.NoError(t, n.Vote(step == "ledger.json"))
			require.Equal(t, step == "ledger.json", n.voting() != nil)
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
			s.settled(survivor.Index())
		})
	}
}

func TestTwoRecoveriesOfOneGenerationKeepApart(t *testing.T) {
	s, survivor, _, lost := lostMajority(t)
	one := survivor.recover(survivor.copyNow(), Recovery{})
	other := lost[0]
	other.restart()
	two := other.recover(other.copyNow(), Recovery{})
	require.NotEqual(t, one, two)
	require.False(t, generations.Supersedes(one.Generation, two.Generation))
	require.False(t, generations.Supersedes(two.Generation, one.Generation))
	s.coordinator()
	require.Empty(t, survivor.successors(other))
	require.Zero(t, survivor.Status().Superseded)

	// An operator ends it: one more recovery, above both.
	eventually(t, "each decides for itself", func() bool { return survivor.IsCoordinator() && other.IsCoordinator() })
	survivor.recover(survivor.copyNow(), Recovery{})
	other.adopt(survivor)
	require.Len(t, Recoveries(other.View()), 2)
}

func TestARecoveryChangesNothingWhereTheLedgerIsOpenOrAnothers(t *testing.T) {
	s, survivor, _, _ := lostMajority(t)
	c := survivor.copyNow()
	_, err := Recover(survivor.config(), RecoveryOrder{From: c})
	require.ErrorContains(t, err, "in use by another process")
	stranger := s.add("elsewhere")
	stranger.join(Site{ID: "another"})
	config := stranger.config()
	stranger.stop()
	_, err = Recover(config, RecoveryOrder{From: c})
	require.ErrorContains(t, err, "this node is of")
	require.Error(t, Adopt(config, c))
	_, err = os.Stat(filepath.Join(stranger.dir, generationPrefix+"1"))
	require.ErrorIs(t, err, os.ErrNotExist)
}

func TestNoClaimOfAGenerationLeavesNoneToMint(t *testing.T) {
	require.False(t, generations.Supersedes(math.MaxUint64, 0))
	require.False(t, generations.Supersedes(math.MaxUint64, 5<<32))
	require.True(t, generations.Supersedes(6<<32|7, 5<<32|9))
	require.True(t, generations.Supersedes(1024<<32, 0))
	require.False(t, generations.Supersedes((1024+1)<<32, 0))
	require.True(t, generations.Supersedes(generations.Next(1024<<32), 1024<<32))
}

func TestTheHighestGenerationSeenIsTheFloorOfTheNext(t *testing.T) {
	_, survivor, _, _ := lostMajority(t)
	c := survivor.copyNow()
	config := survivor.config()
	survivor.stop()
	next, err := Recover(config, RecoveryOrder{From: c, Highest: 7 << 32})
	require.NoError(t, err)
	require.Equal(t, uint64(8), generations.Number(next.Generation))
	require.Equal(t, "8-", generations.Spell(next.Generation)[:2])
	require.Equal(t, "0", generations.Spell(0))
	survivor.restart()
	_, err = Join(survivor.config(), Site{ID: next.ID})
	require.ErrorContains(t, err, "newer than")
}

func TestANodeThatDoesNotAnswerIsLeftOutOfASurvey(t *testing.T) {
	s := newSite(t, 2, 1).found()
	s.settled(s.coordinator().Index())
	mute := s.nodes[1]
	mute.host.Unhandle(protocolFollow)
	mute.host.Handle(protocolFollow, p2p.AccessMember, func(s network.Stream) { _ = s.Reset() })
	seen := s.nodes[0].Survey(testContext(t))
	require.Len(t, seen, 1)
	require.Equal(t, s.nodes[0].id(), seen[0].Node)
	_, err := FetchCopy(testContext(t), s.nodes[0].host, mute.id(), s.nodes[0].Site())
	require.Error(t, err)
}
