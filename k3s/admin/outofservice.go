package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"github.com/muster-edge/muster/k3s"
)

// outOfServiceTaint makes Kubernetes force-delete a Node's pods and detach its volumes
// (kubernetes.io/docs/concepts/cluster-administration/node-shutdown).
var outOfServiceTaint = corev1.Taint{
	Key: corev1.TaintNodeOutOfService, Value: "nodeshutdown", Effect: corev1.TaintEffectNoExecute,
}

// outOfServiceLabel marks the Nodes from which Muster must remove that taint. NodeRestriction and agentPolicy keep
// a worker from changing it.
const outOfServiceLabel = "muster.node-restriction.kubernetes.io/out-of-service"

// ErrNodeReporting means that Kubernetes does not consider a node unreachable.
var ErrNodeReporting = errors.New("its kubelet has reported to Kubernetes recently")

// SetOutOfService taints an unreachable Node as out of service. For any other Node it returns [ErrNodeReporting].
func (c *Cluster) SetOutOfService(ctx context.Context, name string) error {
	var refusal error
	err := c.updateNode(ctx, k3s.Server, name, func(n *nodeObject) {
		if !n.isUnreachable() {
			refusal = ErrNodeReporting
			return
		}
		n.Labels[outOfServiceLabel] = ""
		if !n.hasTaint(outOfServiceTaint) {
			n.Spec.Taints = append(n.Spec.Taints, outOfServiceTaint)
		}
	})
	if err != nil {
		return fmt.Errorf("taint Node %s: %w", name, err)
	}
	return refusal
}

// ReturnToService undoes [Cluster.SetOutOfService] on each Node that is Ready again and has none of its stateful pods
// left. An earlier removal would cancel evictions that are under way. It returns the Nodes that it changed, and those
// that remain out of service.
func (c *Cluster) ReturnToService(ctx context.Context) (returned, remaining []string, err error) {
	err = c.withClient(k3s.Server, func(client apiClient) error {
		nodes, err := listTrimmed[nodeObject](ctx, client, "/api/v1/nodes", outOfServiceLabel)
		if err != nil {
			return err
		}
		var errs error
		for _, node := range nodes {
			name := node.Name
			isBack, err := client.hasRecovered(ctx, node)
			if isBack {
				err = c.updateNode(ctx, k3s.Server, name, func(n *nodeObject) {
					delete(n.Labels, outOfServiceLabel)
					n.Spec.Taints = slices.DeleteFunc(n.Spec.Taints, matchesTaint(outOfServiceTaint))
				})
			}
			errs = errors.Join(errs, err)
			if isBack && err == nil {
				returned = append(returned, name)
			} else {
				remaining = append(remaining, name)
			}
		}
		return errs
	})
	if err != nil {
		err = fmt.Errorf("return Nodes to service: %w", err)
	}
	return returned, remaining, err
}

func (c apiClient) hasRecovered(ctx context.Context, node nodeObject) (bool, error) {
	if node.Status.Conditions.ready("status") != statusTrue {
		return false, nil
	}
	if !node.hasTaint(outOfServiceTaint) { // an admin has removed it
		return true, nil
	}
	pods, err := c.listPods(ctx, node.Name)
	if err != nil {
		return false, err
	}
	return !slices.ContainsFunc(pods, pod.isStranded), nil
}
