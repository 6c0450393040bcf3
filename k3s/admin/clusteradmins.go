package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/muster-edge/muster/k3s"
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
			if err := forEach(ctx, client, rbacPath+strings.ToLower(kind)+"s", "application/json", func(b binding) {
				if others := b.unmanagedSubjects(); b.RoleRef.Kind == "ClusterRole" && roles[b.RoleRef.Name] && len(others) > 0 {
					name := strings.TrimPrefix(b.Metadata.Namespace+"/"+b.Metadata.Name, "/")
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
	type role struct {
		Metadata struct{ Name string }
		Rules    []struct{ APIGroups, Resources, Verbs []string }
	}
	all := map[string]bool{clusterAdmin: true}
	return all, forEach(ctx, c, clusterRolesPath, "application/json", func(r role) {
		for _, rule := range r.Rules {
			if slices.Contains(rule.APIGroups, "*") && slices.Contains(rule.Resources, "*") && slices.Contains(rule.Verbs, "*") {
				all[r.Metadata.Name] = true
			}
		}
	})
}

// unmanagedSubjects returns the binding's subjects that neither Muster nor K3s added. It also applies to the
// bindings that they created, because users can add subjects to those.
func (b binding) unmanagedSubjects() (all []string) {
	admins := b.Metadata.Namespace == "" && b.Metadata.Name == adminBinding
	for _, s := range b.Subjects {
		boundByMuster := admins && s.Kind == "User" && strings.HasPrefix(s.Name, userPrefix)
		if boundByMuster || s.boundByK3s() {
			continue
		}
		all = append(all, s.Kind+" "+strings.TrimPrefix(s.Namespace+"/"+s.Name, "/"))
	}
	return all
}

// boundByK3s reports whether K3s itself binds the subject to cluster-admin: its administrator's group, and the accounts
// that install its bundled charts. The account of any other chart is listed, because adding a HelmChart creates one.
func (s subject) boundByK3s() bool {
	if s.Kind == "ServiceAccount" {
		return s.Namespace == systemNamespace && slices.Contains(upstream.BundledChartAccounts, s.Name)
	}
	return s.Kind == "Group" && s.Name == "system:masters"
}
