package admin

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"time"

	policyv1 "k8s.io/api/policy/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/upstream"
)

const (
	// soleReplicaDelay is how long a drain keeps a Service's only pod. A second one is not listed until it has an
	// address, which it may still lack after the previous node's restart.
	soleReplicaDelay = 10 * time.Second
	// unhealthyDelay is how long a pod must have been unready to lose the protection of its budget. A kubelet that
	// restarts reports good pods as unready until it has probed them.
	unhealthyDelay = 10 * time.Second
)

// DrainState is what one drain keeps between its steps.
type DrainState struct {
	Start time.Time
	// Patience is how long after Start the drain protects replicas. Then it evicts all remaining pods at once. With
	// MustSucceed, it does so only if it can read their Services.
	Patience time.Duration
	// CanEvict means that the pods have somewhere to go. Otherwise the drain only cordons the node and checks the budgets.
	CanEvict bool
	// IsRollback means that budgets do not protect the pods of Jobs.
	IsRollback bool
	// MustSucceed means that an error holds up the caller even after the drain's timeout, unless the API server is down.
	MustSucceed bool
	// SucceededAt is the last step without an error, and ReadyAt the last one at which the API server was not down.
	SucceededAt, ReadyAt time.Time
	// KeepsLastReplicas leaves one pod of each stateless Deployment that has several on the node. Only the coordinator can
	// tell when their replacements work: a kubelet sees neither the pods of other nodes nor the declared requests.
	KeepsLastReplicas bool
	// Protected are the pods that budgets kept at the last step that could tell.
	Protected []ProtectedPod
	// WasBlocked means that Protected has had a pod.
	WasBlocked bool

	// replicated holds the Services that have had several pods since Start.
	replicated map[string]bool
	// lastReplicas holds the name of the pod that stays for KeepsLastReplicas, by the UID of its ReplicaSet.
	lastReplicas map[types.UID]string
}

// Drain performs one step of `kubectl drain` on the local Node: it evicts what may be evicted, because a storage
// operator opens its budgets only once the pods with volumes are gone. It returns the pods that are on their way out.
// It evicts only pods that are recreated, so not DaemonSet, static or unmanaged pods. The node's own credentials suffice.
//
// The replicas behind a Service leave one at a time, each while another serves. Such a step takes a few seconds.
// The error wraps [kubeapi.ErrNotReady] if the API server is down.
func (c *Cluster) Drain(
	ctx context.Context, role k3s.Role, node string, state *DrainState,
) (leaving []string, err error) {
	err = c.withClient(role, func(client apiClient) error {
		// A kubelet that has not registered must not hold up the reboot that repairs it.
		if err := ignoreStatus(client.cordon(ctx, node, true), http.StatusNotFound); err != nil {
			return err
		}
		pods, err := client.checkBudgets(ctx, node, state.IsRollback)
		if err == nil || len(pods.protected) > 0 {
			state.Protected = pods.protected
			state.WasBlocked = state.WasBlocked || len(pods.protected) > 0
		}
		if !state.CanEvict {
			return err
		}
		for _, p := range pods.overridden {
			leaving = append(leaving, p.Name)
			if time.Since(p.Status.Conditions.readyChangedAt()) >= unhealthyDelay {
				err = errors.Join(err, client.deletePod(ctx, p))
			}
		}
		var replicas, others []pod
		for _, p := range state.withoutLastReplicas(pods.allowed) {
			leaving = append(leaving, p.Name)
			switch {
			case p.DeletionTimestamp != nil:
			case p.isServingReplica() && (state.isPatient() || state.MustSucceed):
				replicas = append(replicas, p)
			default:
				others = append(others, p)
			}
		}
		return errors.Join(err, client.evictAll(ctx, others), c.evictReplicas(ctx, role, client, replicas, state))
	})
	if err != nil {
		return leaving, fmt.Errorf("drain Node %s: %w", node, c.diagnose(ctx, role, err))
	}
	return leaving, nil
}

func (s *DrainState) isPatient() bool { return time.Since(s.Start) < s.Patience }

// withoutLastReplicas applies KeepsLastReplicas. A pod with a volume never stays, because the budgets of a storage operator
// may wait for it.
func (s *DrainState) withoutLastReplicas(pods []pod) []pod {
	if !s.KeepsLastReplicas {
		return pods
	}
	if s.lastReplicas == nil {
		s.lastReplicas = map[types.UID]string{}
	}
	hasReplica := map[types.UID]bool{}
	return slices.DeleteFunc(pods, func(p pod) bool {
		if !p.isServingReplica() || p.isStateful() {
			return false
		}
		owner := metav1.GetControllerOf(&p).UID
		if hasReplica[owner] && s.lastReplicas[owner] == "" {
			s.lastReplicas[owner] = p.Name
		}
		hasReplica[owner] = true
		return s.lastReplicas[owner] == p.Name
	})
}

// ReleaseLastReplicas ends KeepsLastReplicas. If pods have stayed for it, the drain gets its whole time again.
func (s *DrainState) ReleaseLastReplicas(now time.Time) {
	if len(s.lastReplicas) > 0 {
		s.Start = now
	}
	s.KeepsLastReplicas = false
	s.lastReplicas = nil
}

// evictReplicas evicts the replicas that their Services can spare.
func (c *Cluster) evictReplicas(
	ctx context.Context, role k3s.Role, client apiClient, replicas []pod, state *DrainState,
) error {
	if len(replicas) == 0 {
		return nil
	}
	kubeconfig := k3s.KubeconfigPath(role)
	if role == k3s.Agent { // a kubelet may not read EndpointSlices
		kubeconfig = upstream.KubeProxyKubeconfig
	}
	return c.withKubeconfig(kubeconfig, func(endpoints apiClient) error {
		e := c.newEvictor(client, endpoints)
		services, err := e.backends(ctx, replicas)
		if err != nil {
			return err
		}
		spare, unprotected := state.choose(replicas, services)
		return errors.Join(client.evictAll(ctx, unprotected), e.evict(ctx, spare))
	})
}

// choose returns at most one spare replica per Service, and the replicas that gain nothing from waiting.
func (s *DrainState) choose(replicas []pod, services backends) (spare, unprotected []pod) {
	if s.replicated == nil {
		s.replicated = map[string]bool{}
	}
	for service, pods := range services {
		s.replicated[service] = s.replicated[service] || len(pods) > 1
	}
	var busy []string
	for _, p := range replicas {
		own := services.servicesOf(p)
		dependents := services.dependents(p)
		switch {
		case len(own) == 0, !s.isPatient():
			unprotected = append(unprotected, p)
		case slices.ContainsFunc(own, func(service string) bool { return slices.Contains(busy, service) }):
		case len(dependents) == 0:
			spare = append(spare, p)
			busy = append(busy, own...)
		case slices.ContainsFunc(dependents, func(service string) bool { return s.replicated[service] }):
			// Another replica is on its way.
		case time.Since(s.Start) >= soleReplicaDelay:
			unprotected = append(unprotected, p)
		}
	}
	return spare, unprotected
}

// DNSStarting reports whether cluster DNS has pods and none of them is ready. Only a server may call it.
func (c *Cluster) DNSStarting(ctx context.Context) (starting bool, err error) {
	var pods []pod
	err = c.withClient(k3s.Server, func(client apiClient) error {
		pods, err = listTrimmed[pod](ctx, client, "/api/v1/namespaces/"+systemNamespace+"/pods", upstream.DNSPodSelector)
		return err
	})
	if err != nil {
		return false, fmt.Errorf("list the cluster DNS pods: %w", err)
	}
	return len(pods) > 0 && !slices.ContainsFunc(pods, pod.isReady), nil
}

// Uncordon makes the local Node schedulable again if Drain cordoned it.
func (c *Cluster) Uncordon(ctx context.Context, role k3s.Role, node string) error {
	err := c.withClient(role, func(client apiClient) error { return client.cordon(ctx, node, false) })
	if err != nil {
		return fmt.Errorf("uncordon Node %s: %w", node, err)
	}
	return nil
}

// cordon patches the Node only if it needs to change, conditional on the resourceVersion that it read.
func (c apiClient) cordon(ctx context.Context, name string, on bool) error {
	var node nodeObject
	if err := c.GetJSON(ctx, nodePath(name), &node); err != nil {
		return err
	}
	_, ours := node.Annotations[k3s.CordonAnnotation]
	now := time.Now().UTC().Format(time.RFC3339)
	annotations := map[string]any{k3s.CordonAnnotation: nil, uncordonAnnotation: now} // null deletes
	var unschedulable any
	switch {
	case on && node.Spec.Unschedulable, !on && !ours:
		return nil
	case on:
		annotations = map[string]any{k3s.CordonAnnotation: now}
		unschedulable = true
	}
	return c.sendJSON(ctx, http.MethodPatch, nodePath(name), map[string]any{
		"metadata": map[string]any{"resourceVersion": node.ResourceVersion, "annotations": annotations},
		"spec":     map[string]any{"unschedulable": unschedulable},
	})
}

// isEvictable reports whether a controller recreates the pod on another node. Static pods are owned by the Node.
func (p pod) isEvictable() bool {
	return metav1.GetControllerOf(&p) != nil && !p.isControlledBy("DaemonSet", "Node")
}

const notTerminated = "status.phase!=Succeeded,status.phase!=Failed"

// listPods returns the pods on a node that have not terminated.
func (c apiClient) listPods(ctx context.Context, node string) ([]pod, error) {
	query := url.Values{"fieldSelector": {"spec.nodeName=" + node + "," + notTerminated}}
	return listTrimmed[pod](ctx, c, "/api/v1/pods?"+query.Encode(), "")
}

// livePodsPath lists the pods in a namespace that have not terminated.
func livePodsPath(namespace string) string {
	return "/api/v1/namespaces/" + url.PathEscape(namespace) + "/pods?fieldSelector=" + url.QueryEscape(notTerminated)
}

// isReady reports whether the pod is ready and not terminating.
func (p pod) isReady() bool {
	return p.Status.Conditions.ready("status") == statusTrue && p.DeletionTimestamp == nil
}

// isServingReplica reports whether the pod belongs to a Deployment and is ready, or would be without an [evictor].
func (p pod) isServingReplica() bool {
	return p.isControlledBy("ReplicaSet") && (p.isReady() || p.Status.Conditions.ready("reason") == withdrawnReason)
}

func (c apiClient) evictAll(ctx context.Context, pods []pod) (errs error) {
	for _, p := range pods {
		errs = errors.Join(errs, ignoreBlockedEviction(c.evict(ctx, p, nil)))
	}
	return errs
}

// evict requests an eviction. options may be nil.
func (c apiClient) evict(ctx context.Context, p pod, options *metav1.DeleteOptions) error {
	return c.sendJSON(ctx, http.MethodPost, p.path()+"/eviction", policyv1.Eviction{
		TypeMeta:      metav1.TypeMeta{APIVersion: "policy/v1", Kind: "Eviction"},
		ObjectMeta:    metav1.ObjectMeta{Name: p.Name, Namespace: p.Namespace},
		DeleteOptions: options,
	})
}

// ignoreBlockedEviction returns nil if a PodDisruptionBudget blocks an eviction for now, or the pod has changed or gone.
func ignoreBlockedEviction(err error) error {
	return ignoreStatus(err, http.StatusTooManyRequests, http.StatusConflict, http.StatusNotFound)
}
