package ledger

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/secrets"
	"github.com/muster-edge/muster/roles"
)

// Each site may know only an outdated claim of the other. A site decides to dissolve by comparing its current claim
// with an earlier claim of the other site, and its own claim does not change after that.
func TestClaim_TwoSitesNeverBothYield(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		claim := func(id string) (before, now Claim) {
			now = Claim{
				Site:        Site{ID: id},
				Founders:    rapid.IntRange(1, 4).Draw(t, id+" founders"),
				Established: rapid.Bool().Draw(t, id+" is settled"),
			}
			before = now
			before.Established = now.Established && rapid.Bool().Draw(t, id+" was settled")
			return before, now
		}
		oldA, a := claim("a")
		oldB, b := claim("b")
		require.False(t, !a.Established && oldB.Outranks(a) && !b.Established && oldA.Outranks(b))
		require.True(t, a.Outranks(b) != b.Outranks(a), "exactly one site takes precedence")
	})
}

func signMerge(t testing.TB, id *identity.Identity, e roles.Merge) []byte {
	signature, err := id.Sign(mergeContext, mergeSignedBytes(e))
	require.NoError(t, err)
	return signature
}

// Two sites with one token discover each other. The smaller one is dissolved with its masters' signatures, and a
// machine that was offline learns of that from the surviving site.
func TestMerge_OfflineNodeLearnsOfDissolvedSite(t *testing.T) {
	small, large := newSite(t, 4, 3), newSite(t, 5, 3)
	small.timing, large.timing = DefaultTiming(), DefaultTiming() // one coordinator throughout
	large.net = small.net
	for _, n := range large.nodes {
		n.host = small.net.Host(n.id(), large.cert.Genesis.Site)
	}
	t.Cleanup(func() { // before the other site's goroutine leak check
		for _, n := range small.nodes {
			n.stop()
		}
	})
	small.found()
	large.found()
	s, l := small.coordinator(), large.coordinator()
	var late *testNode
	for _, n := range small.nodes {
		if !small.cert.Genesis.IsMaster(n.id().String()) {
			late = n
		}
	}
	eventually(t, "the site is replicated locally", func() bool { return late.Index() > 0 })
	late.stop()

	claim, merge, err := s.QuerySite(testContext(t), l.id())
	require.NoError(t, err)
	require.Nil(t, merge)
	require.Equal(t, Claim{Site: l.Site(), Founders: 5}, claim)
	require.True(t, claim.Outranks(s.Claim()))
	require.ErrorIs(t, l.RequestMerge(testContext(t), s.id(), false), ErrRefused)
	require.False(t, s.Claim().Established)

	require.NoError(t, s.RequestMerge(testContext(t), l.id(), false))
	require.True(t, l.Claim().Established)
	value, err := roles.EncodeRecord(roles.Merge{Site: s.Site().ID, Into: l.Site().ID})
	require.NoError(t, err)
	_, err = s.Propose(testContext(t), decisions.Txn{}.If(roles.KeyMerge, 0).Set(roles.KeyMerge, value))
	require.NoError(t, err)
	require.ErrorIs(t, l.RequestMerge(testContext(t), s.id(), true), ErrRefused, "a merged site accepts no merge")
	_, err = l.Propose(testContext(t), decisions.Txn{}.If(roles.KeyMerge, 0).Set(roles.KeyMerge, value))
	require.ErrorContains(t, err, "already merging into this one")
	for _, n := range small.nodes {
		if n != late {
			small.waitForIndex(s.Index()) // each master adds to the earlier signatures
			require.NoError(t, n.SignMerge(testContext(t)))
		}
	}
	small.waitForIndex(s.Index())
	certificate, merged := s.Merged()
	require.True(t, merged)
	site, err := s.EnrolAfterMerge(testContext(t), l.id(), joinerRequest, certificate)
	require.NoError(t, err)
	require.Equal(t, l.Site(), site)

	for _, n := range small.nodes { // they have moved to the other site
		n.stop()
	}
	late.host = small.net.Host(late.id(), small.cert.Genesis.Site)
	late.Ledger, err = Open(late.config())
	require.NoError(t, err)
	_, merged = late.Merged()
	require.False(t, merged)
	_, merge, err = late.QuerySite(testContext(t), l.id())
	require.NoError(t, err)
	require.True(t, late.VerifyMerge(*merge))
	forged := roles.Merge{
		Site: merge.Site, Into: merge.Into, Signatures: map[roles.NodeID][]byte{nodeID(l.id()): signMerge(t, l.identity, *merge)},
	}
	require.False(t, late.VerifyMerge(forged))
}

// After a power cut at any step of Move, the node is in exactly one site.
func TestMove_IsAtomicUnderPowerCuts(t *testing.T) {
	s := newSite(t, 1, 1)
	n := s.nodes[0]
	n.found()
	from, to := n.Site(), Site{ID: "0123456789abcdef", Generation: 1 << 32}
	n.stop()
	require.NoError(t, os.WriteFile(filepath.Join(n.dir, "founding.json"), []byte("how it was founded"), 0o600))
	for _, cut := range []string{"ledger.next", "ledger"} {
		t.Run(cut, func(t *testing.T) {
			cfg := n.config()
			cfg.afterStep = func(step string) error {
				if step == cut {
					return fmt.Errorf("the power fails after %s", step)
				}
				return nil
			}
			require.ErrorContains(t, Move(cfg, to), "the power fails")
			m, err := readMeta(n.dir)
			require.NoError(t, err)
			require.Equal(t, map[string]Site{"ledger.next": from, "ledger": to}[cut], m.Site)
		})
	}
	require.Error(t, Move(n.config(), to), "already in the target site")
	n.host = s.net.Host(n.id(), to.ID)
	l, err := Open(n.config())
	require.NoError(t, err)
	n.Ledger = l
	require.Equal(t, to, l.Site())
	require.Zero(t, l.Index())
	require.NoDirExists(t, n.dir+nextSuffix)
	founding, err := os.ReadFile(filepath.Join(n.dir, "founding.json"))
	require.NoError(t, err, "a node that was offline during the first bootstrap can still enrol")
	require.Equal(t, "how it was founded", string(founding))
}

// fakeMerge returns a merge record for a fictitious site, signed by by.
func fakeMerge(t *testing.T, by *testNode, n int) roles.Merge {
	merge := roles.Merge{Site: fmt.Sprintf("%016x", n), Into: by.site.cert.Genesis.Site}
	merge.Signatures = map[roles.NodeID][]byte{nodeID(by.id()): signMerge(t, by.identity, merge)}
	return merge
}

func TestRecordMerge_EvictsOldestRecordWhenFull(t *testing.T) {
	s := newSite(t, 1, 1).found()
	c := s.coordinator()
	for n := maxMergeRecords; n >= 0; n-- { // descending, so that the oldest key is not the first
		require.NoError(t, c.recordMerge(testContext(t), fakeMerge(t, c, n)))
	}
	require.Len(t, c.List(roles.PrefixMerged), maxMergeRecords)
	require.NotZero(t, c.View().IndexOf(roles.MergedKey(fakeMerge(t, c, 0).Site)), "the newest is kept")
	require.Zero(t, c.View().IndexOf(roles.MergedKey(fakeMerge(t, c, maxMergeRecords).Site)), "the oldest is evicted")
}

func TestRecordMerge_IgnoresRefusedEnrolment(t *testing.T) {
	s := newSite(t, 1, 1).found()
	c := s.coordinator()
	sealed, err := secrets.Seal(secrets.Label{}, []byte("token"), []peer.ID{c.id()})
	require.NoError(t, err)
	secret, err := sealed.Encode()
	require.NoError(t, err)
	_, err = c.Propose(testContext(t), decisions.Txn{}.
		Set(roles.KeyEnrolment, []byte(`{"epoch":1}`)).Set(roles.SecretKey(roles.SecretNetworkToken), secret))
	require.NoError(t, err)

	n := s.addNode("new")
	n.host.NonMember = true
	merge := fakeMerge(t, n, 1)
	_, err = enrolVia(testContext(t), n.host, c.id(), n.identity, joinerRequest, &merge)
	require.ErrorIs(t, err, ErrRefused)
	require.Empty(t, c.List(roles.PrefixMerged))
}

func TestHasMergeQuorum_IgnoresRevokedAndRemovedMasters(t *testing.T) {
	s := newSite(t, 3, 3)
	a, b, c := s.nodes[0], s.nodes[1], s.nodes[2]
	genesis, err := json.Marshal(s.cert.Genesis)
	require.NoError(t, err)
	founded := decisions.NewView(1, roles.Entry{Key: roles.KeyGenesis, Value: genesis, Index: 1})
	signedBy := func(signers ...*testNode) roles.Merge {
		merge := roles.Merge{Site: s.cert.Genesis.Site, Into: "other", Signatures: map[roles.NodeID][]byte{}}
		for _, n := range signers {
			merge.Signatures[nodeID(n.id())] = signMerge(t, n.identity, merge)
		}
		return merge
	}
	masters := peerIDs(s.cert.Genesis.Masters)
	require.True(t, hasMergeQuorum(founded, signedBy(a, b), masters))
	for _, key := range []string{roles.RevokedKey(nodeID(a.id())), roles.RemovedKey(nodeID(a.id()))} {
		view := founded.With([]roles.Mutation{{Key: key, Value: []byte("{}")}})
		require.False(t, hasMergeQuorum(view, signedBy(a, b), masters), key)
		require.True(t, hasMergeQuorum(view, signedBy(b, c), masters), key)
	}
}
