package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"

	rbacv1 "k8s.io/api/rbac/v1"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/k3s/upstream"
)

// ClusterAdminBindings lists the bindings that grant full access to the cluster or to a namespace, except for the
// site's admins and K3s's own subjects: "ClusterRoleBinding backup (ServiceAccount default/backup)". A former admin may
// have created one to keep access.
//
// It cannot find every backdoor: a pod, or a token for one of K3s's service accounts, is indistinguishable from a
// legitimate one.
func (c *Cluster) ClusterAdminBindings(ctx context.Context) (all []string, err error) {
	err = c.withClient(k3s.Server, func(client apiClient) error {
		roles, err := client.wildcardRoles(ctx)
		if err != nil {
			return err
		}
		for _, kind := range []string{"ClusterRoleBinding", "RoleBinding"} {
			if err := kubeapi.Each(ctx, client.Client, rbacPath+strings.ToLower(kind)+"s", "", kubeapi.WholeObjects, func(b binding) {
				if others := b.unmanagedSubjects(); b.RoleRef.Kind == "ClusterRole" && roles[b.RoleRef.Name] && len(others) > 0 {
					name := strings.TrimPrefix(b.Namespace+"/"+b.Name, "/")
					all = append(all, fmt.Sprintf("%s %.100s (%.200s)", kind, name, strings.Join(others, ", ")))
				}
			}); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list cluster-admin bindings: %w", err)
	}
	return all, nil
}

// wildcardRoles returns cluster-admin and all equivalent ClusterRoles. An admin may have copied it or extended another
// role: `view` aggregates the rules of every ClusterRole with a certain label.
func (c apiClient) wildcardRoles(ctx context.Context) (map[string]bool, error) {
	all := map[string]bool{clusterAdmin: true}
	return all, kubeapi.Each(ctx, c.Client, clusterRolesPath, "", kubeapi.WholeObjects, func(r rbacv1.ClusterRole) {
		for _, rule := range r.Rules {
			if slices.Contains(rule.APIGroups, "*") && slices.Contains(rule.Resources, "*") && slices.Contains(rule.Verbs, "*") {
				all[r.Name] = true
			}
		}
	})
}

// unmanagedSubjects returns the binding's subjects that neither Muster nor K3s added. It also applies to the
// bindings that they created, because users can add subjects to those.
func (b binding) unmanagedSubjects() (all []string) {
	admins := b.Namespace == "" && b.Name == adminBinding
	for _, s := range b.Subjects {
		boundByMuster := admins && s.Kind == rbacv1.UserKind && strings.HasPrefix(s.Name, userPrefix)
		if boundByMuster || boundByK3s(s) {
			continue
		}
		all = append(all, s.Kind+" "+strings.TrimPrefix(s.Namespace+"/"+s.Name, "/"))
	}
	return all
}

// boundByK3s reports whether K3s itself binds the subject to cluster-admin: its administrator's group, and the accounts
// that install its bundled charts. The account of any other chart is listed, because adding a HelmChart creates one.
func boundByK3s(s rbacv1.Subject) bool {
	if s.Kind == rbacv1.ServiceAccountKind {
		return s.Namespace == systemNamespace && slices.Contains(upstream.BundledChartAccounts, s.Name)
	}
	return s.Kind == rbacv1.GroupKind && s.Name == "system:masters"
}
