package admin

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	policyv1 "k8s.io/api/policy/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/kubeapi"
)

// ProtectedPod is a good replica, or the pod of a Job, that a PodDisruptionBudget does not allow to be evicted now.
type ProtectedPod struct {
	// Name is NAMESPACE/NAME.
	Name string
	// Budget is the API server's explanation, which names the budget.
	Budget string
	// IsJob means that the pod ends by itself, so its budget cannot hold up the node forever.
	IsJob bool

	pod pod
}

// nodePods are the evictable pods of a node, by what their budgets say.
type nodePods struct {
	allowed   []pod // including those that terminate
	protected []ProtectedPod
	// overridden pods are deleted despite their budgets. Those are the Jobs in a rollback, and pods that are not ready: an
	// application that is down everywhere would otherwise block the reboot that repairs it, and keep its volumes attached.
	overridden []pod
}

// checkBudgets tries the evictions in a dry run. With an error, protected pods may be listed as allowed.
func (c apiClient) checkBudgets(ctx context.Context, node string, isRollback bool) (all nodePods, errs error) {
	pods, errs := c.listPods(ctx, node)
	for _, p := range pods {
		if !p.isEvictable() {
			continue
		}
		if p.DeletionTimestamp != nil { // no budget applies, and a namespace that is being deleted refuses evictions
			all.allowed = append(all.allowed, p)
			continue
		}
		isJob := p.isControlledBy("Job")
		err := c.evict(ctx, p, &metav1.DeleteOptions{DryRun: []string{metav1.DryRunAll}})
		switch budget, blocked := blockingBudget(err); {
		case !blocked:
			all.allowed = append(all.allowed, p)
			errs = errors.Join(errs, ignoreStatus(err, http.StatusNotFound))
		case isJob && isRollback:
			all.overridden = append(all.overridden, p)
		case isJob, p.isReady(), p.isServingReplica():
			all.protected = append(all.protected, ProtectedPod{Name: p.name(), Budget: budget, IsJob: isJob, pod: p})
		case p.isApplication():
			all.overridden = append(all.overridden, p)
		}
	}
	return all, errs
}

// isApplication reports whether the pod belongs to a Deployment or a StatefulSet, or has a claim and is not a Job's. Only
// then do its namespace's pods and claims show whether it has replicas. Longhorn's engine, for one, has a budget for each
// node.
func (p pod) isApplication() bool {
	hasClaim := slices.ContainsFunc(p.Spec.Volumes, func(v map[string]any) bool { return v["persistentVolumeClaim"] != nil })
	return (hasClaim && !p.isControlledBy("Job")) || p.isControlledBy("ReplicaSet", "StatefulSet")
}

// deletePod deletes a pod gracefully, whatever its budget says.
func (c apiClient) deletePod(ctx context.Context, p pod) error {
	err := c.sendJSON(ctx, http.MethodDelete, p.path(), metav1.NewPreconditionDeleteOptions(string(p.UID)))
	return ignoreStatus(err, http.StatusNotFound, http.StatusConflict)
}

// blockingBudget returns the API server's explanation, if err means that budgets forbid an eviction.
func blockingBudget(err error) (explanation string, blocked bool) {
	// This refusal has no cause (kubernetes, pkg/registry/core/pod/storage/eviction.go).
	const overlap = "more than one PodDisruptionBudget"
	if status, ok := errors.AsType[*kubeapi.StatusError](err); ok && strings.Contains(status.Reason(), overlap) {
		return "it has " + overlap + ", which Kubernetes does not support", true
	}
	return kubeapi.Cause(err, string(policyv1.DisruptionBudgetCause))
}

// OverrideBudgets deletes the protected pods of a node's applications and returns their names, unless one of them has a
// replica on another node. Without one, a budget would hold up the node forever. Only a server may call it, because a
// kubelet cannot see the pods of other nodes.
func (c *Cluster) OverrideBudgets(ctx context.Context, node string) (deleted []string, err error) {
	err = c.withClient(k3s.Server, func(client apiClient) error {
		pods, err := client.checkBudgets(ctx, node, false)
		protected := slices.DeleteFunc(pods.protected, func(p ProtectedPod) bool { return !p.pod.isApplication() })
		if err != nil || len(protected) == 0 {
			return err
		}
		volumes, err := client.localVolumes(ctx)
		if err != nil {
			return err
		}
		for _, p := range protected {
			workloads, err := client.listWorkloads(ctx, p.pod.Namespace, volumes)
			if err != nil {
				return err
			}
			path := "/apis/policy/v1/namespaces/" + p.pod.Namespace + "/poddisruptionbudgets"
			budgets, err := listTrimmed[policyv1.PodDisruptionBudget](ctx, client, path, "")
			if err != nil || workloads.hasReplicaElsewhere(p.pod, budgets) {
				return err
			}
		}
		for _, p := range protected {
			if err := client.deletePod(ctx, p.pod); err != nil {
				return err
			}
			deleted = append(deleted, p.Name)
		}
		return nil
	})
	if err != nil {
		return deleted, fmt.Errorf("override the PodDisruptionBudgets on Node %s: %w", node, err)
	}
	return deleted, nil
}

// ReplicasStarting reports whether a local volume of a node lacks a ready pod, although a pod or an operator wants it.
// Only a server may call it.
func (c *Cluster) ReplicasStarting(ctx context.Context, node string) (starting bool, err error) {
	err = c.withClient(k3s.Server, func(client apiClient) error {
		volumes, err := client.localVolumes(ctx)
		namespaces := map[string]bool{}
		for _, v := range volumes {
			if v.Node == node {
				namespaces[v.Claim.Namespace] = true
			}
		}
		for namespace := range namespaces {
			workloads, err := client.listWorkloads(ctx, namespace, volumes)
			if err != nil {
				return err
			}
			starting = starting || workloads.isStartingOn(node)
		}
		return err
	})
	if err != nil {
		return false, fmt.Errorf("check the pods with volumes on Node %s: %w", node, err)
	}
	return starting, nil
}

// workloads are the objects of one namespace that show where an application's replicas are.
type workloads struct {
	pods    []pod
	claims  []metav1.PartialObjectMetadata
	volumes []LocalVolume // of all namespaces
}

func (c apiClient) listWorkloads(
	ctx context.Context, namespace string, volumes []LocalVolume,
) (w workloads, err error) {
	w.volumes = volumes
	if w.pods, err = listTrimmed[pod](ctx, c, livePodsPath(namespace), ""); err != nil {
		return w, err
	}
	path := kubeapi.CollectionPath("/api/v1", namespace, "persistentvolumeclaims")
	w.claims, err = listTrimmed[metav1.PartialObjectMetadata](ctx, c, path, "")
	return w, err
}

// hasReplicaElsewhere reports whether another node has a pod or a volume of p's application, in any state. A replica
// whose node is down has only its volume there.
func (w workloads) hasReplicaElsewhere(p pod, budgets []policyv1.PodDisruptionBudget) bool {
	isElsewhere := func(node string) bool { return node != "" && node != p.Spec.NodeName }
	var replicas []pod
	for _, other := range w.pods {
		// The budget alone is not enough: the one that CloudNativePG gives its primary selects only that pod.
		if !haveSameController(&p, &other) && !shareBudget(budgets, p, other) {
			continue
		}
		if isElsewhere(other.Spec.NodeName) {
			return true
		}
		replicas = append(replicas, other)
	}
	return slices.ContainsFunc(w.claims, func(claim metav1.PartialObjectMetadata) bool {
		isUsed := slices.ContainsFunc(replicas, func(replica pod) bool { return replica.usesClaim(claim.Name) })
		return (isUsed || haveSameController(&p, &claim)) && isElsewhere(w.nodeOf(claim))
	})
}

func (w workloads) isStartingOn(node string) bool {
	return slices.ContainsFunc(w.claims, func(claim metav1.PartialObjectMetadata) bool {
		users := slices.DeleteFunc(slices.Clone(w.pods), func(p pod) bool { return !p.usesClaim(claim.Name) })
		// An operator may not have recreated its pod yet.
		isWanted := len(users) > 0 || metav1.GetControllerOf(&claim) != nil
		return w.nodeOf(claim) == node && isWanted && !slices.ContainsFunc(users, pod.isReady)
	})
}

// nodeOf returns the node of a claim's volume, or "" if that is not local.
func (w workloads) nodeOf(claim metav1.PartialObjectMetadata) string {
	for _, v := range w.volumes {
		if v.Claim.UID == string(claim.UID) {
			return v.Node
		}
	}
	return ""
}

func shareBudget(budgets []policyv1.PodDisruptionBudget, a, b pod) bool {
	return slices.ContainsFunc(budgets, func(budget policyv1.PodDisruptionBudget) bool {
		selector, err := metav1.LabelSelectorAsSelector(budget.Spec.Selector)
		return err == nil && selector.Matches(labels.Set(a.Labels)) && selector.Matches(labels.Set(b.Labels))
	})
}

func haveSameController(a, b metav1.Object) bool {
	first := metav1.GetControllerOf(a)
	second := metav1.GetControllerOf(b)
	return first != nil && second != nil && first.UID == second.UID
}
