package access

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

const bobKey = "12D3KooWD3eckifWpRn9wQpMG9R9hX3sD158z7EqHWmweQAJU5SA"

// bobIsAdmin is a node's configuration.
type bobIsAdmin struct{}

func (bobIsAdmin) Applied() *config.Config {
	return &config.Config{P2P: config.P2P{Users: config.RemoteUsers{{Name: "bob", Role: "admin", Key: bobKey}}}}
}

func syncUsers(t *testing.T, l *sitetest.Ledger, role roles.Role) {
	s := &site.Snapshot{Self: "a", View: l.View(), State: roles.State{Roles: map[roles.NodeID]roles.Role{"a": role}}}
	_, err := (&UserSync{Env: controllertest.Env(l), Local: bobIsAdmin{}}).Reconcile(t.Context(), s)
	require.NoError(t, err)
}

func TestUserSync_IgnoresFileOfWorker(t *testing.T) {
	l := sitetest.NewLedger("a", decisions.NewView(1))
	syncUsers(t, l, roles.Worker)
	require.Empty(t, l.View().List(roles.PrefixUser))
	syncUsers(t, l, roles.MasterInit)
	require.Len(t, l.View().List(roles.PrefixUser), 1)
}

func TestUserSync_DoesNotPromoteUserWhoseOverrideExpires(t *testing.T) {
	for level, remains := range map[roles.AccessLevel]bool{roles.LevelViewer: false, roles.LevelAdmin: true} {
		l, key := sitetest.NewLedger("a", decisions.NewView(1)), roles.UserKey(bobKey)
		override := roles.User{Name: "bob", Level: level, TTLSteps: 1, Overrides: true}
		_, err := l.Propose(t.Context(), decisions.Txn{}.Set(key, sitetest.Record(t, key, 0, override).Value))
		require.NoError(t, err)
		syncUsers(t, l, roles.MasterInit)
		expirer := &UserExpirer{Env: controllertest.Env(l)}
		_, err = expirer.Reconcile(t.Context(), &site.Snapshot{View: l.View(), LeaderSince: time.Now().Add(-2 * time.Hour)})
		require.NoError(t, err)
		syncUsers(t, l, roles.MasterInit)
		_, exists := roles.LookupUser(l.View(), bobKey)
		require.Equal(t, remains, exists, level)
	}
}
