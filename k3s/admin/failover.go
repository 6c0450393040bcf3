package admin

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/kubeapi"
)

// The reason and message of the Ready conditions that [Cluster.WithdrawPods] and [Cluster.MarkLost] set.
const (
	lostReason  = "MusterNodeLost"
	lostMessage = "The node does not respond."
)

// unreachableTaint is what Kubernetes puts on a Node whose Ready condition is Unknown, along with a NoSchedule taint of
// the same key.
var unreachableTaint = corev1.Taint{Key: corev1.TaintNodeUnreachable, Effect: corev1.TaintEffectNoExecute}

// NodeStatus is what Kubernetes knows about a node's liveness.
type NodeStatus struct {
	// Unreachable means that the Ready condition is Unknown. MarkedLost means that [Cluster.MarkLost] made it so.
	Unreachable, MarkedLost bool
	// Tainted means that the controller manager has reacted, so the scheduler avoids the node.
	Tainted bool
	// RenewedAt is the last renewal of the node's Lease, by the kubelet's clock. Without a Lease, it is in 1970.
	RenewedAt time.Time
	// RenewInterval is the time between two renewals by a healthy kubelet.
	RenewInterval time.Duration
}

const nodeLeasesPath = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"

// leaseWatchDuration is how long the API server serves one watch of the Leases.
const leaseWatchDuration = 5 * time.Minute

// WatchLeases calls observe with the [NodeStatus.RenewedAt] of every node, and again after each change. It returns when
// the API server ends the watch, as it does every few minutes. A watch can lag without failing, so it never proves that
// a Lease is unchanged.
func (c *Cluster) WatchLeases(ctx context.Context, observe func(node string, renewedAt time.Time)) error {
	client, err := kubeapi.Open(c.Root+k3s.KubeconfigPath(k3s.Server), leaseWatchDuration+requestTimeout)
	if err == nil {
		defer client.Close()
		path := fmt.Sprintf("%s?watch=true&timeoutSeconds=%.0f", nodeLeasesPath, leaseWatchDuration.Seconds())
		err = client.EachLine(ctx, path, func(line []byte) {
			var event struct{ Object coordinationv1.Lease }
			// A worker writes its own Lease, so an unreadable one must not end the watch.
			if kubeapi.Decode(line, &event) == nil && event.Object.Spec.RenewTime != nil {
				observe(event.Object.Name, event.Object.Spec.RenewTime.UTC())
			}
		})
	}
	if err != nil {
		return fmt.Errorf("watch the nodes' Leases: %w", err)
	}
	return nil
}

func nodePath(name string) string { return "/api/v1/nodes/" + url.PathEscape(name) }

// NodeStatus reads a node's Node and Lease from the datastore, so it fails without quorum. The error has the status 404
// if the node has not registered.
func (c *Cluster) NodeStatus(ctx context.Context, name string) (NodeStatus, error) {
	var node nodeObject
	var lease coordinationv1.Lease
	err := c.withClient(k3s.Server, func(client apiClient) error {
		err := client.GetJSON(ctx, nodeLeasesPath+"/"+url.PathEscape(name), &lease)
		if kubeapi.IsStatus(err, http.StatusNotFound) { // a new kubelet may create it only 10 s after its Node
			lease.Spec.RenewTime = &metav1.MicroTime{Time: time.Unix(0, 0)}
		} else if err != nil {
			return err
		}
		return client.GetJSON(ctx, nodePath(name), &node)
	})
	if err != nil {
		return NodeStatus{}, fmt.Errorf("read the status of Node %s: %w", name, err)
	}
	return NodeStatus{
		Unreachable: node.isUnreachable(),
		MarkedLost:  node.Status.Conditions.ready("reason") == lostReason,
		Tainted:     node.hasTaint(corev1.Taint{Key: unreachableTaint.Key, Effect: corev1.TaintEffectNoSchedule}),
		RenewedAt:   ptr.Deref(lease.Spec.RenewTime, metav1.MicroTime{}).UTC(),
		// The kubelet's nodeLeaseRenewIntervalFraction.
		RenewInterval: time.Duration(ptr.Deref(lease.Spec.LeaseDurationSeconds, 0)) * time.Second / 4,
	}, nil
}

func (n *nodeObject) isUnreachable() bool {
	return n.Status.Conditions.ready("status") == statusUnknown
}

func (n *nodeObject) hasTaint(taint corev1.Taint) bool {
	return slices.ContainsFunc(n.Spec.Taints, matchesTaint(taint))
}

// matchesTaint returns a test for the taints with the same key and effect.
func matchesTaint(taint corev1.Taint) func(corev1.Taint) bool {
	return func(other corev1.Taint) bool { return taint.MatchTaint(&other) }
}

// WithdrawPods stops the traffic to a node's pods, except to those on which a Service depends entirely: their requests
// have nowhere else to go, and the node may yet return. It leaves the Node alone, so no toleration starts to run.
func (c *Cluster) WithdrawPods(ctx context.Context, name string) error {
	err := c.withClient(k3s.Server, func(client apiClient) error {
		all, err := client.listEndpointSlices(ctx)
		if err != nil {
			return err
		}
		return client.withdrawPods(ctx, name, all, soleBackends(all, name))
	})
	if err != nil {
		return fmt.Errorf("withdraw the pods of Node %s: %w", name, err)
	}
	return nil
}

// RestorePods reverts [Cluster.WithdrawPods]. A live kubelet does the same, but only every ten seconds.
func (c *Cluster) RestorePods(ctx context.Context, name string) error {
	err := c.withClient(k3s.Server, func(client apiClient) error {
		isWithdrawn := func(p pod) bool { return p.Status.Conditions.ready("reason") == lostReason }
		_, err := client.changePods(ctx, name, isWithdrawn, func(p pod) error {
			ready := p.Status.Conditions.withReady(statusTrue, "", "")
			return client.setConditions(ctx, p.path(), p.ResourceVersion, ready)
		})
		return err
	})
	if err != nil {
		return fmt.Errorf("restore the pods of Node %s: %w", name, err)
	}
	return nil
}

// MarkLost does what the node lifecycle controller does after its grace period: it sets Ready to False on all of the
// node's pods, and to Unknown on the Node, which makes that controller taint it. A kubelet that is alive or returns
// reverts both without Muster's help.
//
// The pods come first. That controller marks pods only when it changes the Node itself, so it would not complete an
// attempt that stopped after the Node. The Node's lastHeartbeatTime stays, because a change would count as a heartbeat.
func (c *Cluster) MarkLost(ctx context.Context, name string) error {
	err := c.withClient(k3s.Server, func(client apiClient) error {
		var node nodeObject
		if err := client.GetJSON(ctx, nodePath(name), &node); err != nil {
			return err
		}
		all, err := client.listEndpointSlices(ctx)
		if err != nil {
			return err
		}
		if err := client.withdrawPods(ctx, name, all, nil); err != nil || node.isUnreachable() {
			return err
		}
		unknown := node.Status.Conditions.withReady(statusUnknown, lostReason, lostMessage)
		return client.setConditions(ctx, nodePath(name), node.ResourceVersion, unknown)
	})
	if err != nil {
		return fmt.Errorf("mark Node %s as lost: %w", name, err)
	}
	return nil
}

// endpointSlice is an EndpointSlice whose endpoints keep all their fields, because a merge patch replaces the whole
// list.
type endpointSlice struct {
	metav1.ObjectMeta `json:"metadata"`

	Endpoints []endpoint
}

type endpoint map[string]any

func (e endpoint) conditions() map[string]any {
	conditions, _ := e["conditions"].(map[string]any)
	return conditions
}

func (e endpoint) isServingOn(node string) bool {
	return e["nodeName"] == node && e.conditions()["serving"] == true
}

// pod returns the name of the endpoint's pod as "namespace/name".
func (e endpoint) pod() string {
	target, _ := e["targetRef"].(map[string]any)
	return fmt.Sprintf("%v/%v", target["namespace"], target["name"])
}

// listEndpointSlices returns the EndpointSlices that Kubernetes derives from pods.
func (c apiClient) listEndpointSlices(ctx context.Context) (all []endpointSlice, err error) {
	err = kubeapi.Each(ctx, c.Client, "/apis/discovery.k8s.io/v1/endpointslices", "", kubeapi.WholeObjects, func(slice endpointSlice) {
		if followsPods(slice.Labels) {
			all = append(all, slice)
		}
	})
	return all, err
}

// soleBackends returns the pods on a node that serve a Service which has no ready endpoint on any other node.
func soleBackends(all []endpointSlice, node string) (pods []string) {
	onNode := map[string][]string{}
	isReadyElsewhere := map[string]bool{}
	for _, slice := range all {
		service := slice.Namespace + "/" + slice.Labels[discoveryv1.LabelServiceName]
		for _, e := range slice.Endpoints {
			if e.isServingOn(node) {
				onNode[service] = append(onNode[service], e.pod())
			} else if e["nodeName"] != node && e.conditions()["ready"] == true {
				isReadyElsewhere[service] = true
			}
		}
	}
	for service, backends := range onNode {
		if !isReadyElsewhere[service] {
			pods = append(pods, backends...)
		}
	}
	return pods
}

// withdrawPods marks a node's pods as not ready, and then their endpoints. The EndpointSlice controller derives the
// latter from the former, but it has no leader for about 20 seconds if the lost node was that leader. It resyncs any
// slice that another client changes, so a false alarm leaves nothing behind.
func (c apiClient) withdrawPods(ctx context.Context, node string, all []endpointSlice, spared []string) error {
	isDue := func(p pod) bool {
		return p.Status.Conditions.ready("status") == statusTrue && !slices.Contains(spared, p.name())
	}
	_, err := c.changePods(ctx, node, isDue, func(p pod) error {
		notReady := p.Status.Conditions.withReady(statusFalse, lostReason, lostMessage)
		return c.setConditions(ctx, p.path(), p.ResourceVersion, notReady)
	})
	if err != nil {
		return err
	}
	for _, slice := range all {
		isChanged := false
		for _, e := range slice.Endpoints {
			if e.isServingOn(node) && !slices.Contains(spared, e.pod()) {
				e.conditions()["ready"] = false
				e.conditions()["serving"] = false
				isChanged = true
			}
		}
		if !isChanged {
			continue
		}
		path := endpointSlicesPath(slice.Namespace) + "/" + url.PathEscape(slice.Name)
		err := c.sendJSON(ctx, http.MethodPatch, path, map[string]any{
			"metadata": map[string]any{"resourceVersion": slice.ResourceVersion}, "endpoints": slice.Endpoints,
		})
		// A conflict shows that the controller is running.
		if err := ignoreStatus(err, http.StatusConflict, http.StatusNotFound); err != nil {
			return err
		}
	}
	return nil
}

// EvictStateless deletes the pods of a lost node that can safely run twice, and returns their names even with an error.
// Like Kubernetes's taint-based eviction, it keeps their grace periods and ignores PodDisruptionBudgets: the pods are
// unavailable already, and a budget would only block their replacements.
func (c *Cluster) EvictStateless(ctx context.Context, name string) (evicted []string, err error) {
	err = c.withClient(k3s.Server, func(client apiClient) error {
		isDue := func(p pod) bool { return p.failsOver() && p.DeletionTimestamp == nil }
		evicted, err = client.changePods(ctx, name, isDue, func(p pod) error {
			return client.Delete(ctx, p.path(), string(p.UID))
		})
		return err
	})
	if err != nil {
		return evicted, fmt.Errorf("evict the stateless pods of Node %s: %w", name, err)
	}
	return evicted, nil
}

// changePods calls change for the selected pods of a node, and returns the names of those for which it succeeded.
func (c apiClient) changePods(
	ctx context.Context, node string, selected func(pod) bool, change func(pod) error,
) (changed []string, firstErr error) {
	pods, err := c.listPods(ctx, node)
	if err != nil {
		return nil, err
	}
	for _, p := range pods {
		if !selected(p) {
			continue
		}
		err := change(p)
		_, responded := errors.AsType[*kubeapi.StatusError](err)
		switch {
		case err == nil:
			changed = append(changed, p.name())
		case !responded: // each further request would time out too
			return changed, err
		case firstErr == nil && !kubeapi.IsStatus(err, http.StatusNotFound):
			firstErr = err
		}
	}
	return changed, firstErr
}

// StrandedPods returns the stateful pods that [Cluster.SetOutOfService] would release from a node.
func (c *Cluster) StrandedPods(ctx context.Context, name string) (stranded []string, err error) {
	err = c.withClient(k3s.Server, func(client apiClient) error {
		pods, err := client.listPods(ctx, name)
		for _, p := range pods {
			if p.isStranded() {
				stranded = append(stranded, p.name())
			}
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("list the stateful pods of Node %s: %w", name, err)
	}
	return stranded, nil
}
