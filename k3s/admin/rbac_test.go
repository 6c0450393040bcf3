package admin

import (
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	rbacv1 "k8s.io/api/rbac/v1"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/kubeapi/kubeapitest"
)

func newRBACFixture(t *testing.T) (*Cluster, *kubeapitest.Server) {
	objects, c := &kubeapitest.Server{}, &Cluster{Root: t.TempDir()}
	objects.Serve(t, c.Root+k3s.KubeconfigPath(k3s.Server))
	return c, objects
}

func TestManagedRoles_LetOnlyAdminsCreatePods(t *testing.T) {
	for _, b := range managedBindings {
		if b.level != "admin" {
			require.Contains(t, []string{"view", "muster:site-viewer", "muster:site-operator"}, b.role)
		}
	}
	var own []rbacv1.ClusterRole
	require.NoError(t, json.Unmarshal(managedRoles, &own))
	require.Len(t, own, 2)
	for _, role := range own {
		for _, rule := range role.Rules {
			if !slices.Equal(rule.Resources, []string{"pods/eviction"}) {
				require.NotContains(t, rule.Verbs, "create")
			}
			for _, resource := range rule.Resources {
				changes := slices.Contains(rule.Verbs, "patch") || slices.Contains(rule.Verbs, "update")
				require.True(t, !changes || strings.HasSuffix(resource, "/scale"), resource)
			}
		}
	}
}

// An admin who expects to lose the role can edit these bindings and block their deletion.
func TestSyncRBAC_RepairsTamperedBinding(t *testing.T) {
	anna := User{ID: "12D3anna", Name: "anna"}
	for name, text := range map[string]string{
		"another role": `{"metadata": {"finalizers": ["example.com/never"], "annotations": {"admin.muster-edge.github.io/12D3bert": "bert"}},
			"roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"},
			"subjects": [{"kind": "User", "name": "muster:12D3bert"}]}`,
		"other people": `{"metadata": {"annotations": {"admin.muster-edge.github.io/12D3bert": "bert", "example.com/x": "y"}},
			"roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"}, "subjects": [
			{"kind": "Group", "name": "system:authenticated"}, {"kind": "User", "name": "muster:12D3anna"}]}`,
	} {
		t.Run(name, func(t *testing.T) {
			c, objects := newRBACFixture(t)
			objects.Put(t, "clusterrolebindings/"+adminBinding, text)
			changed, former, err := c.SyncRBAC(t.Context(), map[string][]User{"admin": {anna}})
			require.NoError(t, err)
			require.Len(t, changed, 4)
			require.Equal(t, []User{{ID: "12D3bert", Name: "bert"}}, former)
			var now binding
			require.True(t, objects.Get(t, "clusterrolebindings/"+adminBinding, &now))
			require.Equal(t, rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "ClusterRole", Name: "cluster-admin"}, now.RoleRef)
			require.Equal(t, []rbacv1.Subject{{APIGroup: rbacv1.GroupName, Kind: "User", Name: "muster:12D3anna"}}, now.Subjects)

			changed, former, err = c.SyncRBAC(t.Context(), map[string][]User{"admin": {anna}})
			require.NoError(t, err)
			require.Empty(t, changed)
			require.Len(t, former, 1, "until somebody was told")
			require.NoError(t, c.ClearFormerAdmins(t.Context(), former))
			_, former, err = c.SyncRBAC(t.Context(), map[string][]User{"admin": {anna}})
			require.NoError(t, err)
			require.Empty(t, former)
		})
	}
}

func TestSyncRBAC_KeepsBindingWithServerDefaults(t *testing.T) {
	c, objects := newRBACFixture(t)
	objects.Put(t, "clusterrolebindings/muster:viewer", `{
		"roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"},
		"subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "muster:12D3anna"}]}`)
	changed, _, err := c.SyncRBAC(t.Context(), map[string][]User{"viewer": {{ID: "12D3anna"}}})
	require.NoError(t, err)
	require.NotContains(t, changed, "muster:viewer")
}

func TestSyncRBAC_KeepsOtherAnnotations(t *testing.T) {
	for _, role := range []string{"view", "edit"} {
		c, objects := newRBACFixture(t)
		objects.Put(t, "clusterrolebindings/muster:viewer", `{"metadata": {"annotations": {"example.com/x": "y"}},
			"roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "`+role+`"},
			"subjects": [{"kind": "User", "name": "eve"}]}`)
		objects.Put(t, "clusterrolebindings/muster:admin", `{"metadata": {}, "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "`+role+`"}}`)
		_, _, err := c.SyncRBAC(t.Context(), map[string][]User{"admin": {{ID: "12D3anna", Name: "anna"}}})
		require.NoError(t, err)
		var now binding
		objects.Get(t, "clusterrolebindings/muster:viewer", &now)
		require.Equal(t, map[string]string{"example.com/x": "y"}, now.Annotations)
		require.Empty(t, now.Subjects)
		objects.Get(t, "clusterrolebindings/muster:admin", &now)
		require.Equal(t, "anna", now.Annotations[adminAnnotationPrefix+"12D3anna"])
	}
}

func TestSyncRBAC_KeepsEditedRole(t *testing.T) {
	c, objects := newRBACFixture(t)
	objects.Put(t, "clusterroles/muster:site-viewer", `{"rules": []}`)
	_, _, err := c.SyncRBAC(t.Context(), nil)
	require.NoError(t, err)
	require.NotContains(t, objects.Changes(), "POST clusterroles/muster:site-viewer")
	require.True(t, objects.Get(t, "clusterroles/muster:site-operator", &struct{}{}))
}

func TestClusterAdminBindings_ListsUnmanagedAdmins(t *testing.T) {
	c, objects := newRBACFixture(t)
	_, _, err := c.SyncRBAC(t.Context(), map[string][]User{"admin": {{ID: "12D3anna"}}, "viewer": {{ID: "12D3anna"}}})
	require.NoError(t, err)
	binding := func(role, kind, namespace, name string) string {
		return `{"roleRef": {"kind": "ClusterRole", "name": "` + role + `"}, "subjects": [{"kind": "` + kind + `", "namespace": "` +
			namespace + `", "name": "` + name + `"}]}`
	}
	everything := `{"rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]},
		{"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]}]}`
	for key, text := range map[string]string{
		"clusterrolebindings/cluster-admin":            binding("cluster-admin", "Group", "", "system:masters"),
		"clusterrolebindings/helm-kube-system-traefik": binding("cluster-admin", "ServiceAccount", "kube-system", "helm-traefik"),
		"clusterrolebindings/helm-kube-system-gateway": binding("cluster-admin", "ServiceAccount", "kube-system", "helm-gateway-api-crd"),
		"clusterrolebindings/somebody":                 binding("edit", "User", "", "muster:12D3bert"),
		"clusterroles/edit":                            `{"rules": [{"apiGroups": ["*"], "resources": ["*"], "verbs": ["get"]}]}`,
		"clusterrolebindings/forever":                  binding("cluster-admin", "ServiceAccount", "default", "default"),
		"clusterrolebindings/helm-default-shop":        binding("cluster-admin", "ServiceAccount", "default", "helm-shop"),
		"rolebindings/kube-system/inner":               binding("cluster-admin", "User", "", "muster:12D3bert"),
		"clusterroles/copy":                            everything,
		"clusterrolebindings/by-another-name":          binding("copy", "Group", "", "system:authenticated"),
		"clusterroles/view":                            everything, // through aggregation
	} {
		objects.Put(t, key, text)
	}
	all, err := c.ClusterAdminBindings(t.Context())
	require.NoError(t, err)
	require.ElementsMatch(t, []string{
		"ClusterRoleBinding forever (ServiceAccount default/default)",
		"ClusterRoleBinding helm-default-shop (ServiceAccount default/helm-shop)",
		"ClusterRoleBinding by-another-name (Group system:authenticated)",
		"ClusterRoleBinding muster:viewer (User muster:12D3anna)",
		"RoleBinding kube-system/inner (User muster:12D3bert)",
	}, all)
}

func TestSyncRBAC_FailsWhenWritesAreForbidden(t *testing.T) {
	c, objects := newRBACFixture(t)
	objects.FailWrites(http.StatusForbidden)
	_, _, err := c.SyncRBAC(t.Context(), map[string][]User{"admin": {{ID: "12D3anna"}}})
	require.ErrorContains(t, err, "403")
	require.Empty(t, objects.Changes())
}
