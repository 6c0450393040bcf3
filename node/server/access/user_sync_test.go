package access

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

const bobKey = "12D3KooWD3eckifWpRn9wQpMG9R9hX3sD158z7EqHWmweQAJU5SA"

// syncUsers runs a UserSync at a site whose settings list bob as an admin.
func syncUsers(t *testing.T, l *sitetest.Ledger) {
	users := map[roles.NodeID]roles.User{bobKey: {Name: "bob", Level: roles.LevelAdmin, Configured: true}}
	s := &site.Snapshot{View: l.View(), Settings: roles.Settings{Users: users}}
	_, err := (&UserSync{Env: controllertest.Env(l)}).Reconcile(t.Context(), s)
	require.NoError(t, err)
}

func TestUserSync_DoesNotPromoteUserWhoseOverrideExpires(t *testing.T) {
	for level, remains := range map[roles.AccessLevel]bool{roles.LevelViewer: false, roles.LevelAdmin: true} {
		l, key := sitetest.NewLedger("a", decisions.NewView(1)), roles.UserKey(bobKey)
		override := roles.User{Name: "bob", Level: level, TTLSteps: 1, Overrides: true}
		_, err := l.Propose(t.Context(), decisions.Txn{}.Set(key, sitetest.Record(t, key, 0, override).Value))
		require.NoError(t, err)
		syncUsers(t, l)
		expirer := &UserExpirer{Env: controllertest.Env(l)}
		_, err = expirer.Reconcile(t.Context(), &site.Snapshot{View: l.View(), LeaderSince: time.Now().Add(-2 * time.Hour)})
		require.NoError(t, err)
		syncUsers(t, l)
		_, exists := roles.LookupUser(l.View(), bobKey)
		require.Equal(t, remains, exists, level)
	}
}
