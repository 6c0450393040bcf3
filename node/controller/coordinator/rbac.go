package coordinator

import (
	"context"
	"fmt"
	"reflect"
	"strings"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// RBACSync keeps the Kubernetes role bindings of the site's users in sync with their roles. A user's certificate carries
// only an identity, so revoking or changing a role also takes effect in Kubernetes. Its state lasts for one term.
type RBACSync struct {
	controller.Env

	Leadership Leadership
	K3s        K3s
	Cluster    RBACCluster

	applied   map[string][]admin.User // the bindings that this coordinator last applied
	nextSync  time.Time               // when to check them for drift
	changedAt time.Time               // when they last had to be changed
}

// RBACCluster manages a cluster's role bindings. *admin.Cluster implements it.
type RBACCluster interface {
	SyncRBAC(ctx context.Context, bindings map[string][]admin.User) (changed []string, former []admin.User, err error)
	ClusterAdminBindings(ctx context.Context) ([]string, error)
	ClearFormerAdmins(ctx context.Context, former []admin.User) error
}

const (
	// rbacResyncInterval is how often the bindings are checked for drift from a manual edit or a snapshot restore.
	rbacResyncInterval = 30 * time.Second
	// rbacPropagationDelay is how long another API server may take to learn that a user is no longer an admin. Until
	// then, the user can still create role bindings, which outlive the revocation.
	rbacPropagationDelay = 5 * time.Second
	// maxReportedAdmins limits the bindings that an event lists.
	maxReportedAdmins = 20
)

// Reconcile implements [controller.Reconciler].
func (r *RBACSync) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	if !s.State.Policy.Kubernetes || s.State.CAHash() == "" {
		r.applied, r.nextSync = nil, time.Time{}
		return controller.Result{}, nil
	}
	if last := s.State.Restore; last != nil && last.Step == roles.RestoreServing {
		r.applied = nil // one master already serves, with the snapshot's outdated bindings
	}
	bindings := desiredBindings(s)
	same := reflect.DeepEqual(bindings, r.applied)
	// Until this node has completed its role change, the local API server belongs to a cluster that the site has
	// abandoned.
	if !r.K3s.State().Serving || s.State.RoleGenerations[s.Self].IsPending() {
		r.nextSync = time.Time{}
		if same || (len(bindings) == 0 && r.applied == nil) { // a site without users keeps its coordinator
			return controller.Result{}, nil
		}
		waiting := transferToServingMaster(ctx, s, r.Leadership, condition.TypeRemoteAccessDegraded.Pending(
			"The coordinator's API server must respond before user permissions can be applied to Kubernetes."))
		return controller.Result{Conditions: waiting}, nil
	}
	if same && time.Now().Before(r.nextSync) {
		return controller.Result{}, nil
	}
	changed, former, err := r.Cluster.SyncRBAC(ctx, bindings)
	if len(changed) > 0 {
		r.changedAt = time.Now()
		r.Log.Info("updated Kubernetes RBAC for the site's users", "reason", "changed "+strings.Join(changed, ", "))
	}
	if err != nil {
		return controller.Result{}, err
	}
	r.applied, r.nextSync = bindings, time.Now().Add(rbacResyncInterval)
	propagated := r.changedAt.Add(rbacPropagationDelay)
	if len(changed) > 0 || (len(former) > 0 && time.Now().Before(propagated)) {
		r.nextSync = propagated
		return controller.Result{}, nil
	}
	if len(former) == 0 {
		return controller.Result{}, nil
	}
	if err := r.reportFormerAdmins(ctx, former); err != nil {
		r.nextSync = time.Time{}
		return controller.Result{}, err
	}
	return controller.Result{}, nil
}

// desiredBindings returns the users that hold each access level, according to the ledger.
func desiredBindings(s *site.Snapshot) map[string][]admin.User {
	bindings := map[string][]admin.User{}
	for id, user := range roles.All[roles.User](s.View, roles.PrefixUser) {
		for _, level := range roles.AccessLevels {
			if user.Level.Includes(level) {
				bindings[string(level)] = append(bindings[string(level)], admin.User{ID: string(id), Name: user.Name})
			}
		}
	}
	return bindings
}

// reportFormerAdmins reports the former admins, and the cluster-admin bindings other than those of the site's admins. A
// power cut before it clears the former admins makes it report them again.
func (r *RBACSync) reportFormerAdmins(ctx context.Context, former []admin.User) error {
	clusterAdmins, err := r.Cluster.ClusterAdminBindings(ctx)
	if err != nil {
		return err
	}
	found := "only the site's admins have cluster-admin access"
	if n := len(clusterAdmins); n > 0 {
		found = "review the remaining bindings that grant cluster-admin access: " +
			strings.Join(clusterAdmins[:min(n, maxReportedAdmins)], "; ")
		if n > maxReportedAdmins {
			found += fmt.Sprintf("; and %d more", n-maxReportedAdmins)
		}
	}
	names := roles.SortedNames(former, func(p admin.User) string { return p.Name })
	// Truncate the list: an admin who expected the revocation could have added thousands of names, or a very long one.
	what := fmt.Sprintf("revoked Kubernetes admin access of %.200s", strings.Join(names, ", "))
	r.Log.Warn(what, "reason", found)
	r.Event("user", what, found)
	return r.Cluster.ClearFormerAdmins(ctx, former)
}
