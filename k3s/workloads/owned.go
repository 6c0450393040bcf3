package workloads

import (
	"context"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"github.com/muster-edge/muster/k3s/kubeapi"
)

// ownedResources are what an operator creates to run pods, and to reach them.
var ownedResources = []struct{ api, apiVersion, kind, name string }{
	{"/apis/apps/v1", "apps/v1", "Deployment", "deployments"},
	{"/apis/apps/v1", "apps/v1", "StatefulSet", "statefulsets"},
	{"/apis/apps/v1", "apps/v1", "DaemonSet", "daemonsets"},
	{"/apis/apps/v1", "apps/v1", "ReplicaSet", "replicasets"},
	{"/apis/batch/v1", "batch/v1", "Job", "jobs"},
	{"/api/v1", "v1", "Pod", "pods"},
	{"/api/v1", "v1", "Service", "services"},
}

// observeOwned returns the state of the workloads and pods whose chain of owners leads to one of the roots, and
// each root's pods, including those that are being deleted.
func (s *session) observeOwned(
	ctx context.Context, roots []metav1.ObjectMeta, values string,
) (all []Object, pods map[types.UID][]Pod, _ error) {
	chains := s.resolver.ChainsTo(roots...)
	pods = map[types.UID][]Pod{}
	var namespaces []string
	for _, root := range roots {
		namespaces = append(namespaces, root.Namespace)
	}
	// Only an object without a namespace can own objects in another, and "" lists them all.
	namespaces = slices.Compact(slices.Sorted(slices.Values(namespaces)))
	if slices.Contains(namespaces, "") {
		namespaces = []string{""}
	}
	for _, namespace := range namespaces {
		for _, resource := range ownedResources {
			path := kubeapi.CollectionPath(resource.api, namespace, resource.name)
			candidates, err := kubeapi.List[metav1.PartialObjectMetadata](ctx, s.api, path, "", kubeapi.OnlyMetadata)
			if err != nil {
				return nil, nil, err
			}
			for _, c := range candidates {
				isRoot := slices.ContainsFunc(roots, func(root metav1.ObjectMeta) bool { return root.UID == c.UID })
				if isRoot || isCoveredByOwner(resource.kind, c.ObjectMeta) {
					continue
				}
				root := chains.RootOf(ctx, c.ObjectMeta)
				if root == "" {
					continue
				}
				o := newObject(resource.apiVersion, resource.kind, c.Namespace, c.Name)
				state, counts, err := s.observeDependent(ctx, o, values)
				if kubeapi.IgnoreAbsent(err) != nil {
					return nil, nil, err
				} else if err != nil || !counts {
					continue
				}
				state.owner = root
				pods[root] = append(pods[root], state.Pods...)
				if c.DeletionTimestamp == nil {
					all = append(all, state)
				}
			}
		}
	}
	return all, pods, nil
}

// isCoveredByOwner reports whether an object is assessed as a part of a built-in workload.
func isCoveredByOwner(kind string, o metav1.ObjectMeta) bool {
	owner := metav1.GetControllerOf(&o)
	if owner == nil || (kind != "Pod" && kind != "ReplicaSet") {
		return false
	}
	ownerKind := schema.FromAPIVersionAndKind(owner.APIVersion, owner.Kind).GroupKind()
	return slices.Contains(kubeapi.PodOwnerKinds, ownerKind.String())
}

// observeDependent returns the state of an owned object, and whether it counts for its root.
func (s *session) observeDependent(
	ctx context.Context, o object, values string,
) (state Object, counts bool, err error) {
	state = Object{Kind: o.GetKind(), Namespace: o.GetNamespace(), Name: o.GetName()}
	live, err := s.observe(ctx, o, values, &state)
	state.HasFailed = false // its operator may replace it
	if o.groupKind() == kubeapi.KindJob {
		// Backups and other tasks come and go, and their failures are kept as history. Only a missing image counts.
		lacksImage := func(p Pod) bool { return p.LacksImage }
		return state, slices.ContainsFunc(state.Pods, lacksImage), err
	}
	return state, o.groupKind() != kubeapi.KindPod || !live.hasEnded(), err
}
