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
