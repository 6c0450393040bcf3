package coordinator

import (
	"context"
	"log/slog"
	"net/http"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/k3s/admin"
	"github.com/muster-edge/muster/node/k3s/kubeapi/kubeapitest"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// rbacFixture is a site whose Kubernetes hears what operators may.
type rbacFixture struct {
	*controllertest.SingleNodeSite
	*RBACSync
	t          *testing.T
	kubernetes *kubeapitest.Server
	apiDown    bool // this node's API server
	events     []string
}

func newRBACFixture(t *testing.T) *rbacFixture {
	l := &rbacFixture{SingleNodeSite: controllertest.NewSingleNodeSite(t), t: t, kubernetes: &kubeapitest.Server{}}
	policy := roles.DefaultPolicy()
	policy.Kubernetes = true
	l.put(roles.KeyPolicy, policy)
	l.put(roles.KeyEpoch, roles.Epoch{N: 1, Init: l.Snapshot().Self, CAHash: "c0ffee"})
	l.run()
	return l
}

// run has another coordinator take over.
func (l *rbacFixture) run() {
	c := &admin.Cluster{Root: l.t.TempDir()}
	l.kubernetes.Serve(l.t, c.Root+k3s.KubeconfigPath(k3s.Server))
	l.RBACSync = &RBACSync{
		Ledger: l, Serving: func() bool { return !l.apiDown }, Cluster: c, Log: slog.New(slog.DiscardHandler),
		Event: func(_, what, reason string) { l.events = append(l.events, what+": "+reason) },
	}
}

func (l *rbacFixture) TransferLeadership(context.Context, peer.ID) error { return nil }

func (l *rbacFixture) put(key string, value any) {
	l.t.Helper()
	_, err := l.SingleNodeSite.Ledger.Propose(l.t.Context(), decisions.Txn{}.Set(key, sitetest.Record(l.t, key, 0, value).Value))
	require.NoError(l.t, err)
}

func (l *rbacFixture) addUser(name string, right roles.AccessLevel) {
	l.put(roles.UserKey(roles.NodeID("12D3"+name)), roles.User{Name: name, Level: right, TTLSteps: 9})
}

func (l *rbacFixture) removeUser(name string) {
	_, err := l.SingleNodeSite.Ledger.Propose(l.t.Context(), decisions.Txn{}.Delete(roles.UserKey(roles.NodeID("12D3"+name))))
	require.NoError(l.t, err)
}

// settle has the controller do all that it has to, whatever time that takes.
func (l *rbacFixture) settle() {
	l.t.Helper()
	for range 3 {
		_, err := l.Run(l.t.Context(), l.Snapshot())
		require.NoError(l.t, err)
		l.nextSync, l.changedAt = time.Time{}, time.Time{}
	}
}

// bindings returns whom Kubernetes lets do what.
func (l *rbacFixture) bindings() map[string][]string {
	all := map[string][]string{}
	for _, name := range []string{"admin", "operator", "viewer"} {
		var binding struct{ Subjects []struct{ Name string } }
		l.kubernetes.Get(l.t, "clusterrolebindings/muster:"+name, &binding)
		for _, s := range binding.Subjects {
			all[name] = append(all[name], s.Name)
		}
	}
	return all
}

const anna, bert = "muster:12D3anna", "muster:12D3bert"

func TestKubernetesAllowsWhatTheLedgerSays(t *testing.T) {
	l := newRBACFixture(t)
	l.addUser("anna", roles.LevelAdmin)
	l.addUser("bert", roles.LevelViewer)
	l.settle()
	require.Equal(t, map[string][]string{"admin": {anna}, "operator": {anna}, "viewer": {anna, bert}}, l.bindings())
	yesterday := l.kubernetes.Snapshot()

	// What changes counts at once, and nothing is written in between.
	l.kubernetes.Changes()
	l.settle()
	require.Empty(t, l.kubernetes.Changes())
	l.addUser("anna", roles.LevelOperator)
	_, err := l.Run(t.Context(), l.Snapshot())
	require.NoError(t, err)
	require.Equal(t, map[string][]string{"operator": {anna}, "viewer": {anna, bert}}, l.bindings())
	require.Empty(t, l.events, "another API server may have yet to hear of it, and still take what she makes")

	// The next coordinator says what this one did not come to.
	l.run()
	l.kubernetes.Put(t, "clusterrolebindings/forever",
		`{"roleRef": {"kind": "ClusterRole", "name": "cluster-admin"}, "subjects": [{"kind": "User", "name": "eve"}]}`)
	l.settle()
	require.Equal(t, []string{"no admin in Kubernetes any more: anna: look whether these are to stay, they may do everything there: ClusterRoleBinding forever (User eve)"}, l.events)

	// Whoever comes under the same name is somebody else.
	l.removeUser("anna")
	l.put(roles.UserKey("12D3other"), roles.User{Name: "anna", Level: roles.LevelAdmin, TTLSteps: 9})
	l.settle()
	require.Equal(t, map[string][]string{
		"admin": {"muster:12D3other"}, "operator": {"muster:12D3other"}, "viewer": {bert, "muster:12D3other"},
	}, l.bindings())

	// The cluster goes back to yesterday's snapshot, and who was an admin then is named once more.
	l.events = nil
	run := func() {
		_, err := l.Run(t.Context(), l.Snapshot())
		require.NoError(t, err)
	}
	run()
	l.apiDown = true
	run()
	l.kubernetes.Restore(yesterday)
	l.apiDown = false
	run()
	require.NotContains(t, l.bindings()["admin"], anna, "as soon as Kubernetes is back")
	l.settle()
	require.Equal(t, []string{"no admin in Kubernetes any more: anna: nobody else than the site's admins may do everything there"}, l.events)

	// Nobody is left, and the cluster begins anew.
	l.removeUser("other")
	l.removeUser("bert")
	l.settle()
	require.Empty(t, l.bindings())
	l.kubernetes.Restore(nil)
	l.settle()
	require.Empty(t, l.bindings())
	require.True(t, l.kubernetes.Get(t, "clusterrolebindings/muster:admin", &struct{}{}))
}

func TestWhatKubernetesDidNotHearIsSaid(t *testing.T) {
	l := newRBACFixture(t)
	l.apiDown = true
	waiting, err := l.Run(t.Context(), l.Snapshot())
	require.NoError(t, err)
	require.Empty(t, waiting, "a site without operators")
	l.apiDown = false
	l.addUser("anna", roles.LevelAdmin)
	l.settle()

	l.apiDown = true
	l.settle()
	l.removeUser("anna")
	waiting, err = l.Run(t.Context(), l.Snapshot())
	require.NoError(t, err)
	require.Len(t, waiting, 1)
	require.Contains(t, waiting[0], "its own API server has to answer before Kubernetes hears what operators may")

	l.apiDown = false
	l.kubernetes.FailWrites(http.StatusForbidden) // by an admission policy that she made
	_, err = l.Run(t.Context(), l.Snapshot())
	require.ErrorContains(t, err, "have Kubernetes allow operators what their roles say, and no more")
	require.Equal(t, []string{anna}, l.bindings()["admin"])
	l.kubernetes.FailWrites(0)
	l.settle()
	require.Empty(t, l.bindings())
}

func TestOnlyTheCoordinatorSaysWhatOperatorsMay(t *testing.T) {
	l := newRBACFixture(t)
	l.addUser("anna", roles.LevelAdmin)
	l.SingleNodeSite.Ledger.NoQuorum = true
	l.settle()
	require.Empty(t, l.kubernetes.Changes())
}
