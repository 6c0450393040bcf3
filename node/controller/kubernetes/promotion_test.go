package kubernetes

import (
	"context"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

type parsingLoader struct{}

func (parsingLoader) LoadWith(_ context.Context, g trial.Document) (*config.Config, error) {
	c, _, err := config.Parse("site.yaml", g.Text, nil)
	return c, err
}

// sealedSettings returns a ledger whose only master has a configuration with a secret, and the K3s tokens.
func sealedSettings(t *testing.T, master peer.ID) *sitetest.Ledger {
	l := sitetest.NewLedger(master, decisions.NewView(3,
		sitetest.Record(t, roles.MemberKey(site.NodeID(master)), 1, roles.Member{ID: site.NodeID(master)}),
		sitetest.Record(t, roles.RoleKey(site.NodeID(master)), 2, roles.RoleRecord{Role: roles.Master}),
		sitetest.Record(t, roles.KeyConfiguration, 3, roles.Configuration{Target: "a"})))
	full := trial.Document{Text: []byte("#cloud-config\nk3s.args: [--etcd-s3-secret-key=S3cret]\n")}
	txn, err := member.AddConfiguration(l.View(), decisions.Txn{}, "a", full)
	require.NoError(t, err)
	for _, name := range []string{roles.SecretServerToken, roles.SecretAgentToken} {
		txn, err = member.AddSecret(l.View(), txn, name, member.NewSecret(), []peer.ID{master})
		require.NoError(t, err)
	}
	_, err = l.Propose(t.Context(), txn)
	require.NoError(t, err)
	return l
}

func TestKubernetes_PromotedWorkerStartsServerWithMasterSettings(t *testing.T) {
	key := controllertest.NewIdentity(t)
	self, l := site.NodeID(key.ID()), sealedSettings(t, key.ID())
	k := newFixture(t).own
	k.Config = controllertest.LoadConfig(t, "p2p.network_token: x\nk3s.from_site: true\n")
	k.Secrets = &member.Secrets{Env: controllertest.Env(l), Identity: key}
	k.MasterSettings = &member.MasterSettings{Secrets: k.Secrets, Loader: parsingLoader{}}
	spec, wait, err := k.spec(t.Context(), &site.Snapshot{
		Self: self, View: l.View(), OnMesh: true,
		State:         roles.State{Roles: map[roles.NodeID]roles.Role{self: roles.Master}},
		Configuration: roles.Configuration{Target: "a", Slots: map[string]roles.Revision{"a": {Number: 1}}},
	})
	require.NoError(t, err)
	require.Empty(t, wait)
	require.EqualValues(t, []string{"--etcd-s3-secret-key=S3cret"}, spec.Args)
}
