package member

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// secretsSite has three members, of which a test chooses the masters.
type secretsSite struct {
	t       *testing.T
	ledger  *sitetest.Ledger
	a, b, c *identity.Identity
}

// newSecretsSite returns a site in which a and b are masters.
func newSecretsSite(t *testing.T) *secretsSite {
	s := &secretsSite{t: t, a: controllertest.NewIdentity(t), b: controllertest.NewIdentity(t), c: controllertest.NewIdentity(t)}
	s.ledger = sitetest.NewLedger(s.a.ID(), decisions.NewView(1))
	s.set(roles.KeyGenesis, roles.Genesis{
		Version: 1, Site: "s", Range: "10.1.0.0/16", Policy: []byte(`{"kubernetes":false}`),
	})
	for _, node := range []*identity.Identity{s.a, s.b, s.c} {
		id := site.NodeID(node.ID())
		s.set(roles.MemberKey(id), roles.MemberRecord{Member: roles.Member{ID: id}})
	}
	s.setMasters(s.a, s.b)
	return s
}

func (s *secretsSite) set(key string, value any) {
	text, err := json.Marshal(value)
	require.NoError(s.t, err)
	_, err = s.ledger.Propose(s.t.Context(), decisions.Txn{}.Set(key, text))
	require.NoError(s.t, err)
}

func (s *secretsSite) setMasters(masters ...*identity.Identity) {
	for _, node := range []*identity.Identity{s.a, s.b, s.c} {
		s.set(roles.RoleKey(site.NodeID(node.ID())), roles.RoleRecord{Role: roles.Worker})
	}
	for _, node := range masters {
		s.set(roles.RoleKey(site.NodeID(node.ID())), roles.RoleRecord{Role: roles.MasterHA})
	}
}

func (s *secretsSite) secrets(node *identity.Identity) *Secrets {
	return &Secrets{Env: controllertest.Env(s.ledger), Identity: node}
}

// snapshot returns the site as node sees it while it is the coordinator.
func (s *secretsSite) snapshot(node *identity.Identity) *site.Snapshot {
	view := s.ledger.View()
	state, err := roles.ReadState(view)
	require.NoError(s.t, err)
	return &site.Snapshot{Self: site.NodeID(node.ID()), LeaderSince: time.Unix(1, 0), View: view, State: state}
}

func (s *secretsSite) coordinate(node *identity.Identity) {
	_, err := s.secrets(node).Reconcile(s.t.Context(), s.snapshot(node))
	require.NoError(s.t, err)
}

func (s *secretsSite) keys(node *identity.Identity) VoteKeys {
	keys, err := s.secrets(node).VoteKeys(s.ledger.View())
	require.NoError(s.t, err)
	return keys
}

func (s *secretsSite) vote() roles.Tiebreaker { return *s.snapshot(s.a).State.Tiebreaker }

func witnessedVote(n int) roles.Tiebreaker {
	return roles.Tiebreaker{N: n, Witness: "witness1-x@192.0.2.9:4849", Stored: true, EtcdMember: "f"}
}

func TestVoteKeys_FormerMasterCannotDeriveLaterVotes(t *testing.T) {
	s := newSecretsSite(t)
	s.set(roles.KeyTiebreaker, witnessedVote(4))
	s.coordinate(s.a)
	leaked := s.keys(s.b)

	s.setMasters(s.a, s.c)
	s.coordinate(s.a)
	keys := s.keys(s.c)
	require.NotEqual(t, leaked.DeriveSecret("etcd", 5), keys.DeriveSecret("etcd", 5))
	require.Equal(t, leaked.DeriveSecret("etcd", 4), keys.DeriveSecret("etcd", 4), "the current vote must keep its promises")
	require.Equal(t, leaked.DeriveSecret("etcd", 3), keys.DeriveSecret("etcd", 3), "the previous vote must remain deletable")
	require.Equal(t, leaked.Site, keys.Site)
	require.Zero(t, s.keys(s.b))
	require.True(t, s.vote().Exposed)

	index := s.ledger.View().Index()
	s.coordinate(s.a)
	require.Equal(t, index, s.ledger.View().Index(), "one departure causes one rotation")

	// The successor leaves before the vote was replaced.
	s.setMasters(s.a)
	s.coordinate(s.a)
	require.NotEqual(t, keys.DeriveSecret("etcd", 5), s.keys(s.a).DeriveSecret("etcd", 5))
	require.Equal(t, leaked.DeriveSecret("etcd", 4), s.keys(s.a).DeriveSecret("etcd", 4))
}

func TestVoteKeys_NewMasterCausesNoRotation(t *testing.T) {
	s := newSecretsSite(t)
	s.set(roles.KeyTiebreaker, witnessedVote(1))
	s.coordinate(s.a)
	before := s.keys(s.a)

	s.setMasters(s.a, s.b, s.c)
	s.coordinate(s.a)
	require.Equal(t, before.Votes, s.keys(s.c).Votes)
	require.False(t, s.vote().Exposed)
}

func TestVoteKeys_LeavingCoordinatorDoesNotChooseNextKey(t *testing.T) {
	s := newSecretsSite(t)
	s.set(roles.KeyTiebreaker, witnessedVote(1))
	s.coordinate(s.a)
	leaked := s.keys(s.a)

	s.setMasters(s.b, s.c)
	s.coordinate(s.a)
	s.coordinate(s.a) // it can no longer read the keys
	require.Equal(t, leaked.Votes, s.keys(s.c).Votes)

	s.coordinate(s.b)
	require.NotEqual(t, leaked.forVote(2), s.keys(s.c).forVote(2))
}

func TestVoteKeys_StaleRotationDoesNotChangePlacedVote(t *testing.T) {
	for name, storeNodeLeaves := range map[string]bool{"witness": false, "the master that hosts the vote leaves": true} {
		t.Run(name, func(t *testing.T) {
			s := newSecretsSite(t)
			first := witnessedVote(1)
			if storeNodeLeaves {
				first.Witness, first.StoreNode = "", site.NodeID(s.b.ID())
			}
			s.set(roles.KeyTiebreaker, first)
			s.coordinate(s.a)
			before := s.keys(s.a)

			s.setMasters(s.a, s.c)
			stale := s.snapshot(s.a)
			s.set(roles.KeyTiebreaker, witnessedVote(2))
			_, err := s.secrets(s.a).Reconcile(t.Context(), stale)
			require.NoError(t, err)
			s.coordinate(s.a)
			require.Equal(t, before.forVote(2), s.keys(s.a).forVote(2))
			require.NotEqual(t, before.forVote(3), s.keys(s.a).forVote(3))
			require.True(t, s.vote().Exposed)
		})
	}
}
