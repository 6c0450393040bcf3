package coordinator

import (
	"context"
	"net/http"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/api/condition/conditiontest"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/k3s/kubeapi/kubeapitest"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// rbacFixture is a site with an RBACSync and a fake API server.
type rbacFixture struct {
	*controllertest.SingleNodeSite
	*RBACSync
	t          *testing.T
	kubernetes *kubeapitest.Server
	apiDown    bool // this node's API server is down
	events     []string
}

func newRBACFixture(t *testing.T) *rbacFixture {
	f := &rbacFixture{SingleNodeSite: controllertest.NewSingleNodeSite(t), t: t, kubernetes: &kubeapitest.Server{}}
	policy := roles.DefaultPolicy()
	policy.Kubernetes = true
	f.put(roles.KeyPolicy, policy)
	f.put(roles.KeyEpoch, roles.Epoch{N: 1, Init: f.Snapshot().Self, CAHash: "c0ffee"})
	f.run()
	return f
}

// run simulates a new coordinator.
func (f *rbacFixture) run() {
	c := &admin.Cluster{Root: f.t.TempDir()}
	f.kubernetes.Serve(f.t, c.Root+k3s.KubeconfigPath(k3s.Server))
	env := controllertest.Env(nil)
	env.Agent = f
	f.RBACSync = &RBACSync{Env: env, Leadership: f, K3s: f, Cluster: c}
}

func (f *rbacFixture) State() k3s.State { return k3s.State{Serving: !f.apiDown} }

func (f *rbacFixture) Event(_, what, reason string, _ ...condition.Condition) {
	f.events = append(f.events, what+": "+reason)
}

func (f *rbacFixture) TransferLeadership(context.Context, peer.ID) error { return nil }

func (f *rbacFixture) put(key string, value any) {
	f.t.Helper()
	_, err := f.SingleNodeSite.Ledger.Propose(f.t.Context(), decisions.Txn{}.Set(key, sitetest.Record(f.t, key, 0, value).Value))
	require.NoError(f.t, err)
}

func (f *rbacFixture) addUser(name string, right roles.AccessLevel) {
	f.put(roles.UserKey(roles.NodeID("12D3"+name)), roles.User{Name: name, Level: right})
}

func (f *rbacFixture) removeUser(name string) {
	_, err := f.SingleNodeSite.Ledger.Propose(f.t.Context(), decisions.Txn{}.Delete(roles.UserKey(roles.NodeID("12D3"+name))))
	require.NoError(f.t, err)
}

// settle runs the controller until it is idle, skipping its delays.
func (f *rbacFixture) settle() {
	f.t.Helper()
	if !f.Snapshot().IsCoordinator() {
		return // as the loop does
	}
	for range 3 {
		_, err := f.Reconcile(f.t.Context(), f.Snapshot())
		require.NoError(f.t, err)
		f.nextSync, f.changedAt = time.Time{}, time.Time{}
	}
}

// bindings returns the subjects of each role binding.
func (f *rbacFixture) bindings() map[string][]string {
	all := map[string][]string{}
	for _, name := range []string{"admin", "operator", "viewer"} {
		var binding struct{ Subjects []struct{ Name string } }
		f.kubernetes.Get(f.t, "clusterrolebindings/muster:"+name, &binding)
		for _, s := range binding.Subjects {
			all[name] = append(all[name], s.Name)
		}
	}
	return all
}

const anna, bert = "muster:12D3anna", "muster:12D3bert"

func TestRBACSync_KeepsBindingsInSyncWithLedger(t *testing.T) {
	f := newRBACFixture(t)
	f.addUser("anna", roles.LevelAdmin)
	f.addUser("bert", roles.LevelViewer)
	f.settle()
	require.Equal(t, map[string][]string{"admin": {anna}, "operator": {anna}, "viewer": {anna, bert}}, f.bindings())
	yesterday := f.kubernetes.Snapshot()

	// An unchanged state causes no writes, and a change takes effect immediately.
	f.kubernetes.Changes()
	f.settle()
	require.Empty(t, f.kubernetes.Changes())
	f.addUser("anna", roles.LevelOperator)
	_, err := f.Reconcile(t.Context(), f.Snapshot())
	require.NoError(t, err)
	require.Equal(t, map[string][]string{"operator": {anna}, "viewer": {anna, bert}}, f.bindings())
	require.Empty(t, f.events, "another API server may have yet to hear of it, and still take what she makes")

	// The next coordinator sends the report that this one had not sent yet.
	f.run()
	f.kubernetes.Put(t, "clusterrolebindings/forever",
		`{"roleRef": {"kind": "ClusterRole", "name": "cluster-admin"}, "subjects": [{"kind": "User", "name": "eve"}]}`)
	f.settle()
	require.Equal(t, []string{"revoked Kubernetes admin access of anna: review the remaining bindings that grant cluster-admin access: ClusterRoleBinding forever (User eve)"}, f.events)

	// A new user with the same name is a different identity.
	f.removeUser("anna")
	f.put(roles.UserKey("12D3other"), roles.User{Name: "anna", Level: roles.LevelAdmin})
	f.settle()
	require.Equal(t, map[string][]string{
		"admin": {"muster:12D3other"}, "operator": {"muster:12D3other"}, "viewer": {bert, "muster:12D3other"},
	}, f.bindings())

	// The cluster is restored from yesterday's snapshot, and the admin of that time is reported again.
	f.events = nil
	run := func() {
		_, err := f.Reconcile(t.Context(), f.Snapshot())
		require.NoError(t, err)
	}
	run()
	f.apiDown = true
	run()
	f.kubernetes.Restore(yesterday)
	f.apiDown = false
	run()
	require.NotContains(t, f.bindings()["admin"], anna, "as soon as Kubernetes is back")
	f.settle()
	require.Equal(t, []string{"revoked Kubernetes admin access of anna: only the site's admins have cluster-admin access"}, f.events)

	// All users are removed, and then the cluster is recreated empty.
	f.removeUser("other")
	f.removeUser("bert")
	f.settle()
	require.Empty(t, f.bindings())
	f.kubernetes.Restore(nil)
	f.settle()
	require.Empty(t, f.bindings())
	require.True(t, f.kubernetes.Get(t, "clusterrolebindings/muster:admin", &struct{}{}))
}

func TestRBACSync_ReportsUnappliedChanges(t *testing.T) {
	f := newRBACFixture(t)
	f.apiDown = true
	result, err := f.Reconcile(t.Context(), f.Snapshot())
	require.NoError(t, err)
	require.Empty(t, result.Conditions, "a site without operators")
	f.apiDown = false
	f.addUser("anna", roles.LevelAdmin)
	f.settle()

	f.apiDown = true
	f.settle()
	f.removeUser("anna")
	result, err = f.Reconcile(t.Context(), f.Snapshot())
	require.NoError(t, err)
	require.Len(t, result.Conditions, 1)
	conditiontest.Match(t, condition.TypeRemoteAccessDegraded.Pending("API server"), result.Conditions[0])

	f.apiDown = false
	f.kubernetes.FailWrites(http.StatusForbidden) // as by an admission policy that she created
	_, err = f.Reconcile(t.Context(), f.Snapshot())
	require.ErrorContains(t, err, "sync Kubernetes RBAC")
	require.Equal(t, []string{anna}, f.bindings()["admin"])
	f.kubernetes.FailWrites(0)
	f.settle()
	require.Empty(t, f.bindings())
}

func TestRBACSync_RunsOnlyOnCoordinator(t *testing.T) {
	f := newRBACFixture(t)
	f.addUser("anna", roles.LevelAdmin)
	f.SingleNodeSite.Ledger.NoQuorum = true
	f.settle()
	require.Empty(t, f.kubernetes.Changes())
}
