package helm

import (
	"context"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
)

func newObject(apiVersion, kind, namespace, name string) (o object) {
	o.SetAPIVersion(apiVersion)
	o.SetKind(kind)
	o.SetNamespace(namespace)
	o.SetName(name)
	return o
}

// ownedResources are what an operator creates to run pods.
var ownedResources = []struct{ api, apiVersion, kind, name string }{
	{"/apis/apps/v1", "apps/v1", "Deployment", "deployments"},
	{"/apis/apps/v1", "apps/v1", "StatefulSet", "statefulsets"},
	{"/apis/apps/v1", "apps/v1", "DaemonSet", "daemonsets"},
	{"/apis/apps/v1", "apps/v1", "ReplicaSet", "replicasets"},
	{"/apis/batch/v1", "batch/v1", "Job", "jobs"},
	{"/api/v1", "v1", "Pod", "pods"},
}

// observeOwned returns the state of the workloads and pods whose chain of owners leads to one of the roots.
func (s *session) observeOwned(ctx context.Context, roots []metav1.ObjectMeta, values string) (all []Object, _ error) {
	chains := ownerChains{session: s, leadsToRoot: map[types.UID]bool{}}
	var namespaces []string
	for _, root := range roots {
		chains.leadsToRoot[root.UID], namespaces = true, append(namespaces, root.Namespace)
	}
	// Only an object without a namespace can own objects in another, and "" lists them all.
	if namespaces = slices.Compact(slices.Sorted(slices.Values(namespaces))); slices.Contains(namespaces, "") {
		namespaces = []string{""}
	}
	for _, namespace := range namespaces {
		for _, resource := range ownedResources {
			path := collectionPath(resource.api, namespace, resource.name)
			candidates, err := list[metav1.PartialObjectMetadata](ctx, s, path, "", onlyMetadata)
			if err != nil {
				return nil, err
			}
			for _, c := range candidates {
				isRoot := slices.ContainsFunc(roots, func(root metav1.ObjectMeta) bool { return root.UID == c.UID })
				if isRoot || c.DeletionTimestamp != nil || isCoveredByOwner(resource.kind, c.ObjectMeta) {
					continue
				}
				o := newObject(resource.apiVersion, resource.kind, c.Namespace, c.Name)
				state, isOwned, err := chains.observe(ctx, o, c.ObjectMeta, values)
				if ignoreAbsent(err) != nil {
					return nil, err
				} else if err == nil && isOwned {
					all = append(all, state)
				}
			}
		}
	}
	return all, nil
}

// isCoveredByOwner reports whether an object is assessed as a part of a built-in workload.
func isCoveredByOwner(kind string, o metav1.ObjectMeta) bool {
	owner := metav1.GetControllerOf(&o)
	if owner == nil || (kind != "Pod" && kind != "ReplicaSet") {
		return false
	}
	return slices.Contains(podOwnerKinds, schema.FromAPIVersionAndKind(owner.APIVersion, owner.Kind).GroupKind().String())
}

// ownerChains follows owner references, and reads each owner once.
type ownerChains struct {
	*session

	leadsToRoot map[types.UID]bool
}

// observe returns the state of an object, and whether it counts for the roots.
func (c ownerChains) observe(
	ctx context.Context, o object, meta metav1.ObjectMeta, values string,
) (state Object, counts bool, err error) {
	if !c.isOwned(ctx, meta) {
		return state, false, nil
	}
	state = Object{Kind: o.GetKind(), Namespace: o.GetNamespace(), Name: o.GetName()}
	live, err := c.session.observe(ctx, o, values, &state)
	state.HasFailed = false // its operator may replace it
	if o.groupKind() == kindJob {
		// Backups and other tasks come and go, and their failures are kept as history. Only a missing image counts.
		lacksImage := func(p Pod) bool { return p.LacksImage }
		return state, slices.ContainsFunc(state.Pods, lacksImage), err
	}
	return state, o.groupKind() != kindPod || !live.hasEnded(), err
}

func (c ownerChains) isOwned(ctx context.Context, o metav1.ObjectMeta) bool {
	return slices.ContainsFunc(o.OwnerReferences, func(reference metav1.OwnerReference) bool {
		if _, isKnown := c.leadsToRoot[reference.UID]; !isKnown {
			c.leadsToRoot[reference.UID] = false // ends a cycle
			var owner metav1.PartialObjectMetadata
			_, err := c.get(ctx, newObject(reference.APIVersion, reference.Kind, o.Namespace, reference.Name), &owner)
			// An owner that cannot be read is gone, or belongs to an application whose conversion webhook is down.
			isOwned := err == nil && owner.UID == reference.UID && c.isOwned(ctx, owner.ObjectMeta)
			c.leadsToRoot[reference.UID] = isOwned
		}
		return c.leadsToRoot[reference.UID]
	})
}
