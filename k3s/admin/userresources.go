package admin

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/k3s/upstream"
)

// maxUserResources limits the result of UserResources. One object is enough to show that the cluster is in use.
const maxUserResources = 20

// ownPolicies are Muster's admission policies. Kubernetes writes their status under a name that looks like a user's.
var ownPolicies = []string{freezePolicy, agentPolicy, helmJobPolicy}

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
			if err := kubeapi.Each(ctx, client.Client, res.path, "", kubeapi.OnlyMetadata, func(o object) {
				name := res.Kind + " " + strings.TrimPrefix(o.Namespace+"/"+o.Name, "/")
				switch release := o.release(); {
				case slices.Contains(ownPolicies, o.Name), len(found) == maxUserResources:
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
	metav1.APIResource

	path string // of its list
}

// ephemeralResources are the resources in which components record their own activity.
var ephemeralResources = []string{"events", "leases"}

// listResources returns the resource types that can be created and listed. It skips unavailable aggregated APIs; their
// APIService object shows whether a user or K3s added them.
func (c apiClient) listResources(ctx context.Context) ([]apiResource, error) {
	var groups metav1.APIGroupList
	if err := c.GetJSON(ctx, "/apis", &groups); err != nil {
		return nil, err
	}
	paths := []string{"/api/v1"}
	for _, g := range groups.Groups {
		paths = append(paths, "/apis/"+g.PreferredVersion.GroupVersion)
	}
	var all []apiResource
	for _, path := range paths {
		var list metav1.APIResourceList
		err := c.GetJSON(ctx, path, &list)
		if kubeapi.IsStatus(err, http.StatusServiceUnavailable) || kubeapi.IsStatus(err, http.StatusNotFound) {
			continue
		}
		if err != nil {
			return nil, err
		}
		for _, res := range list.APIResources {
			if slices.Contains(res.Verbs, "list") && slices.Contains(res.Verbs, "create") &&
				!slices.Contains(ephemeralResources, res.Name) {
				all = append(all, apiResource{res, path + "/" + res.Name})
			}
		}
	}
	return all, nil
}

// object is the metadata of any object.
type object struct{ metav1.PartialObjectMetadata }

const systemNamespace = "kube-system"

// writtenByUser reports whether a user wrote any field of the object. An unknown field manager is treated as a user,
// unless it wrote only the status, as Traefik does for each Ingress.
func (o object) writtenByUser() bool {
	return slices.ContainsFunc(o.ManagedFields, func(field metav1.ManagedFieldsEntry) bool {
		return field.Subresource != "status" && !o.writtenBySystem(field.Manager)
	})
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
		isPartOfRelease := o.release() != helmRelease{} || o.Annotations["helm.sh/hook"] != ""
		return isPartOfRelease || o.Namespace == systemNamespace || o.Namespace == ""
	}
	return false
}

// freezePolicy is the admission policy that rejects writes by users. Cluster components are not affected.
const (
	freezePolicy = "muster-site-merge"
	policiesPath = admissionPath + "validatingadmissionpolicies"
	bindingsPath = admissionPath + "validatingadmissionpolicybindings"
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
		policy, binding := freezeObjects()
		if err := client.create(ctx, policiesPath, policy); err != nil {
			return err
		}
		return client.create(ctx, bindingsPath, binding)
	})
	if err != nil {
		return fmt.Errorf("block or unblock user writes to the Kubernetes API: %w", err)
	}
	return nil
}

// freezeObjects returns the policy named freezePolicy, and its binding.
func freezeObjects() (
	policy admissionv1.ValidatingAdmissionPolicy, binding admissionv1.ValidatingAdmissionPolicyBinding,
) {
	anyWrite := admissionv1.RuleWithOperations{
		Operations: []admissionv1.OperationType{admissionv1.Create, admissionv1.Update, admissionv1.Delete},
		Rule:       admissionv1.Rule{APIGroups: []string{"*"}, APIVersions: []string{"*"}, Resources: []string{"*/*"}},
	}
	policy.SetGroupVersionKind(admissionv1.SchemeGroupVersion.WithKind("ValidatingAdmissionPolicy"))
	policy.Name = freezePolicy
	policy.Spec = admissionv1.ValidatingAdmissionPolicySpec{
		FailurePolicy: new(admissionv1.Fail),
		MatchConstraints: &admissionv1.MatchResources{
			ResourceRules: []admissionv1.NamedRuleWithOperations{{RuleWithOperations: anyWrite}},
		},
		MatchConditions: []admissionv1.MatchCondition{{Name: "a-person", Expression: userRequestExpr}},
		Validations: []admissionv1.Validation{{
			Expression: "false",
			Message: "this site is about to merge into another site with the same token, " +
				"so changes made now would be lost; try again in a minute",
		}},
	}
	binding.SetGroupVersionKind(admissionv1.SchemeGroupVersion.WithKind("ValidatingAdmissionPolicyBinding"))
	binding.Name = freezePolicy
	binding.Spec = admissionv1.ValidatingAdmissionPolicyBindingSpec{
		PolicyName: freezePolicy, ValidationActions: []admissionv1.ValidationAction{admissionv1.Deny},
	}
	return policy, binding
}

// create creates an object unless it exists.
func (c apiClient) create(ctx context.Context, path string, object any) error {
	return ignoreStatus(c.sendJSON(ctx, http.MethodPost, path, object), http.StatusConflict)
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
