package admin

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/k3s/upstream"
)

// maxUserResources limits the result of UserResources. One object is enough to show that the cluster is in use.
const maxUserResources = 20

// UserResources lists up to maxUserResources objects that users created, such as "Deployment default/shop". It omits
// what K3s deploys, including manifests from the image or the cloud-config, and the charts of a bundle. It includes
// every PersistentVolume and claim, which may hold user data.
func (c *Cluster) UserResources(ctx context.Context) (found []string, err error) {
	err = c.withClient(k3s.Server, func(client apiClient) error {
		resources, err := client.listResources(ctx)
		if err != nil {
			return err
		}
		releases := map[helmRelease]string{} // one object of each
		var bundled []helmRelease
		for _, res := range resources {
			if err := client.forEachObject(ctx, res, func(o object) {
				name := res.Kind + " " + strings.TrimPrefix(o.Metadata.Namespace+"/"+o.Metadata.Name, "/")
				switch release := o.release(); {
				case o.Metadata.Name == freezePolicy, len(found) == maxUserResources: // the former is SetWriteFreeze's
				case res.Name == "persistentvolumes", res.Name == "persistentvolumeclaims", o.writtenByUser():
					found = append(found, name)
				case o.isBundledRelease():
					bundled = append(bundled, release)
				case release != helmRelease{}:
					releases[release] = name
				}
			}); err != nil {
				return err
			}
		}
		for _, release := range bundled {
			delete(releases, release)
		}
		// HelmCharts are read last: K3s may install one while the objects are being listed.
		if err := client.dropChartReleases(ctx, releases); err != nil {
			return err
		}
		found = append(found, slices.Sorted(maps.Values(releases))...)
		found = found[:min(len(found), maxUserResources)]
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list user-created resources: %w", err)
	}
	return found, nil
}

// apiResource is a resource type of the API server.
type apiResource struct {
	Name, Kind string
	Verbs      []string
	path       string // of its list
}

// ephemeralResources are the resources in which components record their own activity.
var ephemeralResources = []string{"events", "leases"}

// listResources returns the resource types that can be created and listed. It skips unavailable aggregated APIs; their
// APIService object shows whether a user or K3s added them.
func (c apiClient) listResources(ctx context.Context) ([]apiResource, error) {
	var groups struct {
		Groups []struct {
			Name             string
			PreferredVersion struct{ GroupVersion string }
		}
	}
	if err := c.getJSON(ctx, "/apis", &groups); err != nil {
		return nil, err
	}
	paths := []string{"/api/v1"}
	for _, g := range groups.Groups {
		paths = append(paths, "/apis/"+g.PreferredVersion.GroupVersion)
	}
	var all []apiResource
	for _, path := range paths {
		var list struct{ Resources []apiResource }
		err := c.getJSON(ctx, path, &list)
		if kubeapi.IsStatus(err, http.StatusServiceUnavailable) || kubeapi.IsStatus(err, http.StatusNotFound) {
			continue
		}
		if err != nil {
			return nil, err
		}
		for _, res := range list.Resources {
			if slices.Contains(res.Verbs, "list") && slices.Contains(res.Verbs, "create") &&
				!slices.Contains(ephemeralResources, res.Name) {
				res.path = path + "/" + res.Name
				all = append(all, res)
			}
		}
	}
	return all, nil
}

func (c apiClient) getJSON(ctx context.Context, path string, out any) error {
	body, err := c.Get(ctx, path)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(body, out); err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}
	return nil
}

// object is the subset of any object that this package reads.
type object struct {
	Metadata struct {
		Name, Namespace     string
		Labels, Annotations map[string]string
		ManagedFields       []struct{ Manager string }
	}
}

// metadataList is the Accept header that requests only metadata.
const metadataList = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"

func (c apiClient) forEachObject(ctx context.Context, res apiResource, fn func(object)) error {
	return forEach(ctx, c, res.path, metadataList, fn)
}

// forEach reads a list in pages, so that responses stay below kubeapi.MaxResponseSize.
func forEach[T any](ctx context.Context, c apiClient, path, accept string, fn func(T)) error {
	query := url.Values{"limit": {"250"}}
	for {
		body, err := c.GetAs(ctx, path+"?"+query.Encode(), accept)
		if err != nil {
			return err
		}
		var list struct {
			Metadata struct{ Continue string }
			Items    []T
		}
		if err := json.Unmarshal(body, &list); err != nil {
			return fmt.Errorf("read %s: %w", path, err)
		}
		for _, o := range list.Items {
			fn(o)
		}
		if list.Metadata.Continue == "" {
			return nil
		}
		query.Set("continue", list.Metadata.Continue)
	}
}

const systemNamespace = "kube-system"

// writtenByUser reports whether a user wrote any field of the object. An unknown field manager is treated as a user.
func (o object) writtenByUser() bool {
	for _, field := range o.Metadata.ManagedFields {
		if !o.writtenBySystem(field.Manager) {
			return true
		}
	}
	return false
}

func (o object) writtenBySystem(manager string) bool {
	switch {
	case manager == kubeapi.UserAgent, manager == "kubelet", manager == "flannel":
		return true
	case strings.HasPrefix(manager, "k3s"), strings.HasPrefix(manager, "kube-"),
		strings.HasPrefix(manager, "api-priority-and-fairness-"):
		return true
	case strings.Contains(manager, "controller"): // a user's own controller is detected by its workload
		return true
	case strings.Contains(manager, "@"): // K3s's controllers append the node: "deploy@n1"
		return true
	case isHelm(manager):
		// UserResources evaluates a release as a whole. Hooks and the CRDs of a chart's crds directory name no release.
		isPartOfRelease := o.release() != helmRelease{} || o.Metadata.Annotations["helm.sh/hook"] != ""
		return isPartOfRelease || o.Metadata.Namespace == systemNamespace || o.Metadata.Namespace == ""
	}
	return false
}

// freezePolicy is the admission policy that rejects writes by users. Cluster components are not affected.
const (
	freezePolicy = "muster-site-merge"
	policiesPath = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies"
	bindingsPath = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings"
)

// userRequestExpr is a CEL expression that is true for the admin kubeconfig and for every user that is not a component.
const userRequestExpr = `request.userInfo.username == "system:admin" || ` +
	`!(request.userInfo.username.startsWith("system:") || request.userInfo.username == "` + upstream.CloudControllerUser + `")`

// SetWriteFreeze makes the API servers reject all writes by users, or accept them again. It takes effect within two
// seconds and requires Kubernetes 1.30.
func (c *Cluster) SetWriteFreeze(ctx context.Context, frozen bool) error {
	err := c.withClient(k3s.Server, func(client apiClient) error {
		if !frozen {
			return client.remove(ctx, bindingsPath+"/"+freezePolicy, policiesPath+"/"+freezePolicy)
		}
		anything := map[string]any{
			"apiGroups": []string{"*"}, "apiVersions": []string{"*"}, "resources": []string{"*/*"},
			"operations": []string{"CREATE", "UPDATE", "DELETE"},
		}
		policy := map[string]any{
			"failurePolicy":    "Fail",
			"matchConstraints": map[string]any{"resourceRules": []any{anything}},
			"matchConditions":  []any{map[string]string{"name": "a-person", "expression": userRequestExpr}},
			"validations": []any{map[string]string{
				"expression": "false",
				"message": "this site is about to merge into another site with the same token, " +
					"so changes made now would be lost; try again in a minute",
			}},
		}
		binding := map[string]any{"policyName": freezePolicy, "validationActions": []string{"Deny"}}
		if err := client.create(ctx, policiesPath, "ValidatingAdmissionPolicy", policy); err != nil {
			return err
		}
		return client.create(ctx, bindingsPath, "ValidatingAdmissionPolicyBinding", binding)
	})
	if err != nil {
		return fmt.Errorf("block or unblock user writes to the Kubernetes API: %w", err)
	}
	return nil
}

// create creates an object named freezePolicy unless it exists.
func (c apiClient) create(ctx context.Context, path, kind string, spec map[string]any) error {
	body, err := json.Marshal(map[string]any{
		"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind,
		"metadata": map[string]string{"name": freezePolicy}, "spec": spec,
	})
	if err == nil {
		_, err = c.Do(ctx, http.MethodPost, path, body)
	}
	if kubeapi.IsStatus(err, http.StatusConflict) {
		return nil
	}
	return err
}

// remove deletes objects, ignoring missing ones.
func (c apiClient) remove(ctx context.Context, paths ...string) error {
	for _, path := range paths {
		if _, err := c.Do(ctx, http.MethodDelete, path, nil); err != nil && !kubeapi.IsStatus(err, http.StatusNotFound) {
			return err
		}
	}
	return nil
}
