package application

import (
	"context"
	"fmt"
	"slices"

	"github.com/muster-edge/muster/k3s/workloads"
)

// A pod that has missed a change says nothing about it, so its owner is not ready. The trial waits for an operator to
// restart it. Muster deletes it only if the chart allows that, or in a rollback: a pod such as Vault's may not return by
// itself.

// requireRestarts marks the first object of an observation that has an outdated pod, or has yet to replace one.
func (c *Controller) requireRestarts(ctx context.Context, o observation) error {
	uids, err := c.findOutdated(ctx, o)
	if err != nil {
		return fmt.Errorf("find the pods that have not restarted: %w", err)
	}
	a := &c.attempt
	isOutdated := func(p workloads.Pod) bool { return slices.Contains(uids[p.Namespace], p.UID) }
	isAway := func(p workloads.Pod) bool { return o.unavailable[p.Node] != "" }
	for i, chart := range o.charts {
		for j := range chart.objects { // an operator's resource comes before its pods
			object := &chart.objects[j]
			pods := slices.Concat(object.Pods, object.OwnedPods)
			name := object.Kind + " " + object.Namespace + "/" + object.Name
			switch first := slices.IndexFunc(pods, isOutdated); {
			case len(pods) < a.podCounts[name]:
				object.NotReady = "a deleted pod has not been replaced"
			case first < 0:
				continue
			case a.goal.isTrial() && !a.charts[i].Replace:
				object.NotReady = "its pod " + pods[first].Name + " has not restarted with the change; `replace: true` would delete it"
			default:
				object.NotReady = "its pods are restarting one at a time"
				if pod, isDue := nextToDelete(pods, isOutdated); isDue && !slices.ContainsFunc(pods, isAway) {
					a.podCounts[name] = len(pods)
					c.Log.Info("deleting a pod that has missed the change", "pod", pod.Namespace+"/"+pod.Name)
					return c.Cluster.DeletePod(ctx, pod)
				}
			}
			return nil
		}
	}
	return nil
}

// findOutdated returns the UIDs of the outdated pods, by namespace.
func (c *Controller) findOutdated(ctx context.Context, o observation) (_ map[string][]string, err error) {
	uids := map[string][]string{}
	for _, chart := range o.charts {
		for _, object := range chart.objects {
			if _, isKnown := uids[object.Namespace]; isKnown || len(object.Pods) == 0 {
				continue
			}
			if uids[object.Namespace], err = c.Helm.OutdatedPods(ctx, object.Namespace); err != nil {
				return nil, err
			}
		}
	}
	return uids, nil
}

// nextToDelete returns an outdated pod, preferably one that does not serve, once all replacements are ready.
func nextToDelete(pods []workloads.Pod, isOutdated func(workloads.Pod) bool) (next workloads.Pod, isDue bool) {
	for _, pod := range pods {
		switch {
		case pod.Terminating, !isOutdated(pod) && pod.NotReady != "":
			return next, false
		case isOutdated(pod) && next.NotReady == "":
			next = pod
		}
	}
	return next, true
}
