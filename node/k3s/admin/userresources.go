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

	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/k3s/kubeapi"
	"github.com/muster-edge/muster/node/k3s/upstream"
)

// maxUserResources is how many things UserResources names: one is enough to know that somebody uses the cluster.
const maxUserResources = 20

// UserResources names what people made in this server's cluster, "Deployment default/shop", up to a bound. What K3s deploys by
// itself, and what image or cloud-config gave it to deploy, is not among it. A volume is: somebody's data may be on it.
func (c *Cluster) UserResources(ctx context.Context) (found []string, err error) {
	err = c.withClient(k3s.Server, func(client apiClient) error {
		resources, err := client.listResources(ctx)
		if err != nil {
			return err
		}
		releases := map[helmRelease]string{} // one object of each
		for _, res := range resources {
			if err := client.forEachObject(ctx, res, func(o object) {
				name := res.Kind + " " + strings.TrimPrefix(o.Metadata.Namespace+"/"+o.Metadata.Name, "/")
				switch release := o.release(); {
				case o.Metadata.Name == freezePolicy, len(found) == maxUserResources: // the former is SetWriteFreeze's
				case res.Name == "persistentvolumes", o.writtenByUser():
					found = append(found, name)
				case release != helmRelease{}:
					releases[release] = name
				}
			}); err != nil {
				return err
			}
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
		return nil, fmt.Errorf("look for what people made in the cluster: %w", err)
	}
	return found, nil
}

// apiResource is a kind of object that the API server keeps.
type apiResource struct {
	Name, Kind string
	Verbs      []string
	path       string // of its list
}

// ephemeralResources are kinds that programs write about what they do.
var ephemeralResources = []string{"events", "leases"}

// listResources lists them. What another server answers for (an APIService) is left out: somebody made that one, or K3s did.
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

// object is what is read of any here.
type object struct {
	Metadata struct {
		Name, Namespace     string
		Labels, Annotations map[string]string
		ManagedFields       []struct{ Manager string }
	}
}

// metadataList has the API server leave out everything but the metadata.
const metadataList = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"

func (c apiClient) forEachObject(ctx context.Context, res apiResource, fn func(object)) error {
	return forEach(ctx, c, res.path, metadataList, fn)
}

// forEach reads a list in parts, so that answers stay below kubeapi.MaxResponseSize.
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

// writtenByUser tells whether a person wrote any of it. Whoever is not known counts as one.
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
	case strings.Contains(manager, "controller"): // if it is somebody's own, so is what runs it
		return true
	case strings.Contains(manager, "@"): // K3s's controllers say at which node: "deploy@n1"
		return true
	case isHelm(manager):
		// Made evaluates a release as a whole. Hooks and the CRDs of a chart's crds directory name no release.
		return o.release() != helmRelease{} || o.Metadata.Namespace == systemNamespace || o.Metadata.Namespace == ""
	}
	return false
}

// freezePolicy refuses what people want of the Kubernetes API. The cluster's own programs go on.
const (
	freezePolicy = "muster-site-merge"
	policiesPath = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies"
	bindingsPath = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings"
)

// userRequestExpr is a CEL expression that is true for the admin kubeconfig and for every user that is not a component.
const userRequestExpr = `request.userInfo.username == "system:admin" || ` +
	`!(request.userInfo.username.startsWith("system:") || request.userInfo.username == "` + upstream.CloudControllerUser + `")`

// SetWriteFreeze has the cluster's API servers refuse every change by a person, or take them again. All have heard of it
// within two seconds. It needs Kubernetes 1.30.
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
				"message": "this site is about to join another one with the same token, " +
					"and what is made here now would be lost; try again in a minute",
			}},
		}
		binding := map[string]any{"policyName": freezePolicy, "validationActions": []string{"Deny"}}
		if err := client.create(ctx, policiesPath, "ValidatingAdmissionPolicy", policy); err != nil {
			return err
		}
		return client.create(ctx, bindingsPath, "ValidatingAdmissionPolicyBinding", binding)
	})
	if err != nil {
		return fmt.Errorf("close or open the Kubernetes API: %w", err)
	}
	return nil
}

// create makes an object named freezePolicy, unless it is there.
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

// remove deletes objects that may be gone.
func (c apiClient) remove(ctx context.Context, paths ...string) error {
	for _, path := range paths {
		if _, err := c.Do(ctx, http.MethodDelete, path, nil); err != nil && !kubeapi.IsStatus(err, http.StatusNotFound) {
			return err
		}
	}
	return nil
}
