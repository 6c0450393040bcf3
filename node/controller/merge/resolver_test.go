package merge

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/api/condition/conditiontest"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// outrankedLedger is the ledger of a small site that has discovered a larger one.
type outrankedLedger struct {
	ResolverLedger
	*sitetest.Ledger
	agrees error // the other site's response to RequestMerge
}

func (outrankedLedger) Claim() ledger.Claim {
	return ledger.Claim{Site: ledger.Site{ID: "5a17e"}, Founders: 1}
}
func (outrankedLedger) Merged() (roles.Merge, bool) { return roles.Merge{}, false }
func (o outrankedLedger) View() decisions.View      { return o.Ledger.View() }

func (outrankedLedger) QuerySite(context.Context, peer.ID) (ledger.Claim, *roles.Merge, error) {
	return ledger.Claim{Site: ledger.Site{ID: "other"}, Founders: 9}, nil, nil
}

func (o outrankedLedger) RequestMerge(context.Context, peer.ID, bool) error { return o.agrees }

func (o outrankedLedger) Propose(ctx context.Context, t decisions.Txn) (uint64, error) {
	return o.Ledger.Propose(ctx, t)
}

func (o outrankedLedger) EndMergeGracePeriod(ctx context.Context) error {
	_, err := o.Propose(ctx, decisions.Txn{}.Delete(roles.KeyMergeGracePeriod))
	return err
}

// fakeNode is a member of a site whose records can all be decoded.
type fakeNode struct {
	site  ledger.Site
	peers *[]p2p.Peer
}

func (n fakeNode) Peers() []p2p.Peer                  { return *n.peers }
func (n fakeNode) OwnSite() (ledger.Site, bool, bool) { return n.site, true, false }
func (fakeNode) Snapshot() (*site.Snapshot, error)    { return &site.Snapshot{}, nil }

// resolver returns the resolver of a new site that has discovered the other one.
func (o outrankedLedger) resolver(otherPeers *[]p2p.Peer) *ConflictResolver {
	env, node := controllertest.Env(o), fakeNode{o.Site(), otherPeers}
	return &ConflictResolver{
		Env: env, Merges: o, Site: node, Merger: &Merger{Env: env, Merges: o}, Sites: &Detector{Env: env, Node: node},
	}
}

func TestConflictResolver_StopsWaitingWhenOtherSiteDisappears(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		self, err := site.PeerOf(sitetest.A)
		require.NoError(t, err)
		l := outrankedLedger{agrees: errors.New("no coordinator"), Ledger: sitetest.NewLedger(self, decisions.NewView(2,
			sitetest.Genesis(t), sitetest.Record(t, roles.KeyMergeGracePeriod, 2, roles.MergeGracePeriod{StepsLeft: roles.MergeGraceSteps})))}
		otherPeers := []p2p.Peer{{ID: "stranger", Info: p2p.PeerInfo{Site: "other"}}}
		m := l.resolver(&otherPeers)
		s := &site.Snapshot{Self: site.NodeID(self), View: l.View(), LeaderSince: time.Now()}
		time.Sleep(time.Minute)
		result, err := m.Reconcile(t.Context(), s)
		require.NoError(t, err)
		conditiontest.MatchAll(t, condition.List{condition.TypeSiteMerging.Pending("about to merge"), condition.TypeSiteMerging.Pending("to accept")},
			result.Conditions)
		require.Equal(t, coordinatorPollInterval, result.Next)

		otherPeers = nil
		result, err = m.Reconcile(t.Context(), s)
		require.NoError(t, err)
		require.Empty(t, result.Conditions)
	})
}

// With a tiebreaker, one of two masters can commit alone but cannot sign alone. If the other were permanently lost, the
// nodes would be stuck in a merged site forever.
func TestConflictResolver_MergesOnlyIfMajorityCanSign(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		self, err := site.PeerOf(sitetest.A)
		require.NoError(t, err)
		l := outrankedLedger{Ledger: sitetest.NewLedger(self, decisions.NewView(2,
			sitetest.Record(t, roles.KeyGenesis, 1, roles.Genesis{Site: "5a17e", Masters: []string{sitetest.A, sitetest.B}}),
			sitetest.Record(t, roles.KeyMergeGracePeriod, 2, roles.MergeGracePeriod{StepsLeft: roles.MergeGraceSteps})))}
		m := l.resolver(&[]p2p.Peer{{ID: "stranger", Info: p2p.PeerInfo{Site: "other"}}})
		s := &site.Snapshot{Self: site.NodeID(self), View: l.View(), LeaderSince: time.Now()}
		time.Sleep(time.Minute)
		result, err := m.Reconcile(t.Context(), s)
		require.NoError(t, err)
		require.Zero(t, l.View().IndexOf(roles.KeyMerge))
		conditiontest.MatchAll(t, condition.List{
			condition.TypeSiteMerging.Pending("about to merge", "site", "other"),
			condition.MergeLacksSigners.New("online", 1, "total", 2, "master", sitetest.B),
		}, result.Conditions)
	})
}

// A request would make the other site refuse an admin's merge in the opposite direction for a minute.
func TestConflictResolver_RequestsNoMergeAfterEndingGracePeriod(t *testing.T) {
	self, err := site.PeerOf(sitetest.A)
	require.NoError(t, err)
	l := outrankedLedger{Ledger: sitetest.NewLedger(self, decisions.NewView(2,
		sitetest.Genesis(t), sitetest.Record(t, roles.KeyMergeGracePeriod, 2, roles.MergeGracePeriod{StepsLeft: 1})))}
	m := l.resolver(&[]p2p.Peer{{ID: "peer", Info: p2p.PeerInfo{Site: "other"}}})
	s := &site.Snapshot{Self: site.NodeID(self), View: l.View(), LeaderSince: time.Now().Add(-roles.MergeGraceStep)}
	result, err := m.Reconcile(t.Context(), s)
	require.NoError(t, err)
	require.Zero(t, l.View().IndexOf(roles.KeyMergeGracePeriod))
	require.Empty(t, result.Conditions)
}
