package admin

import (
	"cmp"
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/kubeapi"
)

// User is a user with remote access to the site.
type User struct {
	// ID is the ID of the user's key. It is the only identity in Kubernetes, because a name can be reused.
	ID   string
	Name string
}

const userPrefix = "muster:"

func kubeUserName(id string) string { return userPrefix + id }

const (
	rbacPath                = "/apis/rbac.authorization.k8s.io/v1/"
	clusterRolesPath        = rbacPath + "clusterroles"
	clusterRoleBindingsPath = rbacPath + "clusterrolebindings"

	clusterAdmin = "cluster-admin"
	// adminBinding also records the admins' names in annotations. A former admin stays there until ClearFormerAdmins.
	adminBinding          = "muster:admin"
	adminAnnotationPrefix = "admin.muster-edge.github.io/" // followed by the ID
)

// managedRoles are the permissions of viewers and operators in addition to the ClusterRole `view`. Creating pods and
// exec give root on a node, so only admins have them. Cluster administrators may edit these roles: an existing role is
// never overwritten.
//
//go:embed rights.json
var managedRoles []byte

// managedBindings maps access levels to ClusterRoles. The admin binding comes first, because it is the most urgent to
// revoke.
var managedBindings = []struct{ name, role, level string }{
	{adminBinding, clusterAdmin, "admin"},
	{"muster:operator", "muster:site-operator", "operator"},
	{"muster:site-viewer", "muster:site-viewer", "viewer"},
	{"muster:viewer", "view", "viewer"},
}

// SyncRBAC sets the subjects of the managed bindings to exactly the users of each level (viewer, operator, admin). It
// returns the bindings that it changed, and the former admins that ClearFormerAdmins has not cleared yet. If one
// binding fails, the others are still written.
func (c *Cluster) SyncRBAC(ctx context.Context, usersByLevel map[string][]User) (changed []string, former []User, err error) {
	err = c.withClient(k3s.Server, func(client apiClient) error {
		errs := client.ensureRoles(ctx)
		for _, b := range managedBindings {
			// The API server fills in the API groups, so without them no binding would match.
			wanted := binding{
				ObjectMeta: metav1.ObjectMeta{Name: b.name},
				RoleRef:    rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "ClusterRole", Name: b.role},
				Subjects:   []rbacv1.Subject{},
			}
			for _, u := range usersByLevel[b.level] {
				user := rbacv1.Subject{APIGroup: rbacv1.GroupName, Kind: rbacv1.UserKind, Name: kubeUserName(u.ID)}
				wanted.Subjects = append(wanted.Subjects, user)
			}
			if b.name == adminBinding {
				wanted.Annotations = adminAnnotations(usersByLevel[b.level])
			}
			existing, same, err := client.ensureBinding(ctx, wanted)
			if errs = errors.Join(errs, err); err == nil && !same {
				changed = append(changed, b.name)
			}
			for key, name := range existing.Annotations {
				id, ours := strings.CutPrefix(key, adminAnnotationPrefix)
				if _, still := wanted.Annotations[key]; ours && !still {
					former = append(former, User{ID: id, Name: name})
				}
			}
		}
		return errs
	})
	if err != nil {
		err = fmt.Errorf("sync Kubernetes RBAC with the site's users: %w", err)
	}
	slices.SortFunc(former, func(a, b User) int { return cmp.Compare(a.ID, b.ID) })
	return changed, former, err
}

// ClearFormerAdmins stops SyncRBAC from returning these former admins. Call it after checking what they left behind.
func (c *Cluster) ClearFormerAdmins(ctx context.Context, former []User) error {
	removed := map[string]any{}
	for _, u := range former {
		removed[adminAnnotationPrefix+u.ID] = nil
	}
	err := c.withClient(k3s.Server, func(client apiClient) error {
		return client.patchBinding(ctx, adminBinding, map[string]any{"metadata": map[string]any{"annotations": removed}})
	})
	if err != nil {
		return fmt.Errorf("clear the record of former Kubernetes admins: %w", err)
	}
	return nil
}

func adminAnnotations(users []User) map[string]string {
	all := map[string]string{}
	for _, u := range users {
		all[adminAnnotationPrefix+u.ID] = u.Name
	}
	return all
}

func (c apiClient) ensureRoles(ctx context.Context) error {
	var all []json.RawMessage
	errs := json.Unmarshal(managedRoles, &all)
	for _, role := range all {
		var o object
		err := json.Unmarshal(role, &o)
		if err == nil {
			_, err = c.Get(ctx, clusterRolesPath+"/"+url.PathEscape(o.Name))
		}
		if kubeapi.IsStatus(err, http.StatusNotFound) {
			_, err = c.Do(ctx, http.MethodPost, clusterRolesPath, role)
		}
		errs = errors.Join(errs, err)
	}
	return errs
}

// binding is a ClusterRoleBinding, or a RoleBinding if it has a namespace.
type binding rbacv1.ClusterRoleBinding

func compareSubjects(s, o rbacv1.Subject) int {
	return cmp.Or(cmp.Compare(s.Kind, o.Kind), cmp.Compare(s.Namespace, o.Namespace), cmp.Compare(s.Name, o.Name))
}

// ensureBinding updates a binding to match wanted and returns its previous state. It keeps other annotations.
func (c apiClient) ensureBinding(ctx context.Context, wanted binding) (existing binding, same bool, err error) {
	path := clusterRoleBindingsPath + "/" + url.PathEscape(wanted.Name)
	err = c.GetJSON(ctx, path, &existing)
	switch {
	case kubeapi.IsStatus(err, http.StatusNotFound):
		return existing, false, c.createBinding(ctx, wanted)
	case err != nil:
		return existing, false, err
	case existing.matches(wanted):
		return existing, true, nil
	case existing.RoleRef == wanted.RoleRef:
		change := map[string]any{"subjects": wanted.Subjects}
		if len(wanted.Annotations) > 0 { // a null patch would delete all annotations
			change["metadata"] = map[string]any{"annotations": wanted.Annotations}
		}
		return existing, false, c.patchBinding(ctx, wanted.Name, change)
	}
	// roleRef is immutable, so the binding must be recreated. Clear its subjects first, so that it grants nothing even
	// if the deletion is blocked.
	err = c.patchBinding(ctx, wanted.Name, map[string]any{
		"subjects": []rbacv1.Subject{}, "metadata": map[string]any{"finalizers": nil},
	})
	if err == nil {
		err = c.Delete(ctx, path, string(existing.UID))
	}
	if err != nil {
		return existing, false, err
	}
	annotations := map[string]string{}
	maps.Copy(annotations, existing.Annotations)
	maps.Copy(annotations, wanted.Annotations)
	wanted.Annotations = annotations
	return existing, false, c.createBinding(ctx, wanted)
}

func (c apiClient) createBinding(ctx context.Context, b binding) error {
	b.APIVersion, b.Kind = "rbac.authorization.k8s.io/v1", "ClusterRoleBinding"
	return c.sendJSON(ctx, http.MethodPost, clusterRoleBindingsPath, b)
}

func (c apiClient) patchBinding(ctx context.Context, name string, change map[string]any) error {
	return c.sendJSON(ctx, http.MethodPatch, clusterRoleBindingsPath+"/"+url.PathEscape(name), change)
}

// matches reports whether the binding equals wanted, ignoring extra annotations.
func (b binding) matches(wanted binding) bool {
	for key, value := range wanted.Annotations {
		if b.Annotations[key] != value {
			return false
		}
	}
	have, want := slices.Clone(b.Subjects), slices.Clone(wanted.Subjects)
	slices.SortFunc(have, compareSubjects)
	slices.SortFunc(want, compareSubjects)
	return b.RoleRef == wanted.RoleRef && slices.Equal(have, want)
}
