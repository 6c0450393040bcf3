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

	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/k3s/kubeapi"
)

// User is an operator of the site.
type User struct {
	// ID is that of the key. Kubernetes knows a person by it alone: somebody else may get the same name later.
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
	// adminBinding also names the people that it is for, in annotations. One who is no admin any more is named there until
	// ClearFormerAdmins.
	adminBinding          = "muster:admin"
	adminAnnotationPrefix = "admin.muster-edge.github.io/" // and the ID
)

// managedRoles are what viewers and operators may beside the ClusterRole `view`. Who starts pods, or runs commands in them,
// can be root on a machine, so that is an admin's alone. Whoever administrates the cluster may change these roles: one
// that is there stays as it is.
//
//go:embed rights.json
var managedRoles []byte

// managedBindings say which ClusterRole each right is. What an admin may comes first: it is the most urgent to take back.
var managedBindings = []struct{ name, role, level string }{
	{adminBinding, clusterAdmin, "admin"},
	{"muster:operator", "muster:site-operator", "operator"},
	{"muster:site-viewer", "muster:site-viewer", "viewer"},
	{"muster:viewer", "view", "viewer"},
}

// SyncRBAC has Kubernetes let people do what each right (viewer, operator, admin) is, and nobody else by these bindings:
// whatever else somebody wrote into them is gone. It returns which bindings it changed, and who is no admin any more
// and was not dismissed. One that cannot be written does not keep the others from it.
func (c *Cluster) SyncRBAC(ctx context.Context, usersByLevel map[string][]User) (changed []string, former []User, err error) {
	err = c.withClient(k3s.Server, func(client apiClient) error {
		errs := client.ensureRoles(ctx)
		for _, b := range managedBindings {
			wanted := binding{RoleRef: roleRef{Kind: "ClusterRole", Name: b.role}, Subjects: []subject{}}
			wanted.Metadata.Name = b.name
			for _, u := range usersByLevel[b.level] {
				wanted.Subjects = append(wanted.Subjects, subject{Kind: "User", Name: kubeUserName(u.ID)})
			}
			if b.name == adminBinding {
				wanted.Metadata.Annotations = adminAnnotations(usersByLevel[b.level])
			}
			existing, same, err := client.ensureBinding(ctx, wanted)
			if errs = errors.Join(errs, err); err == nil && !same {
				changed = append(changed, b.name)
			}
			for key, name := range existing.Metadata.Annotations {
				id, ours := strings.CutPrefix(key, adminAnnotationPrefix)
				if _, still := wanted.Metadata.Annotations[key]; ours && !still {
					former = append(former, User{ID: id, Name: name})
				}
			}
		}
		return errs
	})
	if err != nil {
		err = fmt.Errorf("have Kubernetes allow operators what their roles say, and no more: %w", err)
	}
	slices.SortFunc(former, func(a, b User) int { return cmp.Compare(a.ID, b.ID) })
	return changed, former, err
}

// ClearFormerAdmins has SyncRBAC forget former admins: whoever asked for them knows what they may have left behind.
func (c *Cluster) ClearFormerAdmins(ctx context.Context, former []User) error {
	removed := map[string]any{}
	for _, u := range former {
		removed[adminAnnotationPrefix+u.ID] = nil
	}
	err := c.withClient(k3s.Server, func(client apiClient) error {
		return client.patchBinding(ctx, adminBinding, map[string]any{"metadata": map[string]any{"annotations": removed}})
	})
	if err != nil {
		return fmt.Errorf("forget in Kubernetes who was an admin: %w", err)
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
			_, err = c.Get(ctx, clusterRolesPath+"/"+url.PathEscape(o.Metadata.Name))
		}
		if kubeapi.IsStatus(err, http.StatusNotFound) {
			_, err = c.Do(ctx, http.MethodPost, clusterRolesPath, role)
		}
		errs = errors.Join(errs, err)
	}
	return errs
}

// binding is a ClusterRoleBinding, or a RoleBinding: that one has a namespace.
type binding struct {
	APIVersion string `json:"apiVersion"`
	Kind       string `json:"kind"`
	Metadata   struct {
		Name        string            `json:"name"`
		Namespace   string            `json:"namespace,omitempty"`
		UID         string            `json:"uid,omitempty"`
		Annotations map[string]string `json:"annotations,omitempty"`
	} `json:"metadata"`
	RoleRef  roleRef   `json:"roleRef"`
	Subjects []subject `json:"subjects"`
}

type roleRef struct {
	Kind string `json:"kind"`
	Name string `json:"name"`
}

type subject struct {
	Kind      string `json:"kind"`
	Name      string `json:"name"`
	Namespace string `json:"namespace,omitempty"`
}

func (s subject) compare(o subject) int {
	return cmp.Or(cmp.Compare(s.Kind, o.Kind), cmp.Compare(s.Namespace, o.Namespace), cmp.Compare(s.Name, o.Name))
}

// ensureBinding makes a binding what is wanted, and returns what it was. Its other annotations stay.
func (c apiClient) ensureBinding(ctx context.Context, wanted binding) (existing binding, same bool, err error) {
	path := clusterRoleBindingsPath + "/" + url.PathEscape(wanted.Metadata.Name)
	err = c.getJSON(ctx, path, &existing)
	switch {
	case kubeapi.IsStatus(err, http.StatusNotFound):
		return existing, false, c.createBinding(ctx, wanted)
	case err != nil:
		return existing, false, err
	case existing.matches(wanted):
		return existing, true, nil
	case existing.RoleRef == wanted.RoleRef:
		change := map[string]any{"subjects": wanted.Subjects}
		if len(wanted.Metadata.Annotations) > 0 { // an empty patch would take all away
			change["metadata"] = map[string]any{"annotations": wanted.Metadata.Annotations}
		}
		return existing, false, c.patchBinding(ctx, wanted.Metadata.Name, change)
	}
	// Kubernetes never changes the role of a binding, so another one has to take its place. It gives nobody anything even
	// where somebody keeps it from being deleted.
	err = c.patchBinding(ctx, wanted.Metadata.Name, map[string]any{
		"subjects": []subject{}, "metadata": map[string]any{"finalizers": nil},
	})
	if err == nil {
		err = c.Delete(ctx, path, existing.Metadata.UID)
	}
	if err != nil {
		return existing, false, err
	}
	annotations := map[string]string{}
	maps.Copy(annotations, existing.Metadata.Annotations)
	maps.Copy(annotations, wanted.Metadata.Annotations)
	wanted.Metadata.Annotations = annotations
	return existing, false, c.createBinding(ctx, wanted)
}

func (c apiClient) createBinding(ctx context.Context, b binding) error {
	b.APIVersion, b.Kind = "rbac.authorization.k8s.io/v1", "ClusterRoleBinding"
	body, err := json.Marshal(b)
	if err == nil {
		_, err = c.Do(ctx, http.MethodPost, clusterRoleBindingsPath, body)
	}
	return err
}

func (c apiClient) patchBinding(ctx context.Context, name string, change map[string]any) error {
	body, err := json.Marshal(change)
	if err == nil {
		_, err = c.Do(ctx, http.MethodPatch, clusterRoleBindingsPath+"/"+url.PathEscape(name), body)
	}
	return err
}

// matches tells whether a binding is what is wanted, annotations of others aside.
func (b binding) matches(wanted binding) bool {
	for key, value := range wanted.Metadata.Annotations {
		if b.Metadata.Annotations[key] != value {
			return false
		}
	}
	have, want := slices.Clone(b.Subjects), slices.Clone(wanted.Subjects)
	slices.SortFunc(have, subject.compare)
	slices.SortFunc(want, subject.compare)
	return b.RoleRef == wanted.RoleRef && slices.Equal(have, want)
}
