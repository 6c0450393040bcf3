package admin

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/k3s/upstream"
)

// uncordonAnnotation is when Muster last uncordoned a Node. A quick reboot leaves no other trace on it.
const uncordonAnnotation = "muster/uncordoned"

// Spread evicts at most one pod of one Deployment whose replicas were crowded onto one node while another was away. With
// onlyDNS, it considers only CoreDNS. Only a server may call it.
//
// The cluster holds all the state, so any coordinator can continue: a replacement is newer than every node's return,
// and ends the attempts for its Deployment even if it lands on the same node.
func (c *Cluster) Spread(ctx context.Context, onlyDNS bool) (evicted bool, err error) {
	err = c.withClient(k3s.Server, func(client apiClient) error {
		var nodes []nodeObject
		var deployments []deployment
		errs := errors.Join(
			kubeapi.Each(ctx, client.Client, "/api/v1/nodes", "", kubeapi.WholeObjects, func(n nodeObject) { nodes = append(nodes, n) }),
			kubeapi.Each(ctx, client.Client, "/apis/apps/v1/deployments", "", kubeapi.WholeObjects, func(d deployment) {
				isDNS := d.Namespace == systemNamespace && d.Name == upstream.CoreDNS
				isSelected := (isDNS || !onlyDNS) && !k3s.IsExempt(d.Annotations)
				if isSelected && d.replicas() > 1 {
					d.Annotations, d.ManagedFields = nil, nil // see listTrimmed
					deployments = append(deployments, d)
				}
			}),
		)
		for _, d := range deployments {
			evicted, err = c.newEvictor(client, client).spread(ctx, d, nodes)
			if errs = errors.Join(errs, err); evicted {
				break
			}
		}
		return errs
	})
	if err != nil {
		return evicted, fmt.Errorf("spread the replicas of Deployments: %w", err)
	}
	return evicted, nil
}

// spread evicts one of a Deployment's pods if they are ready and stateless, share a node, and are all older than the
// return of another node that fits them.
func (e evictor) spread(ctx context.Context, d deployment, nodes []nodeObject) (evicted bool, err error) {
	pods, err := listTrimmed[pod](ctx, e.pods, livePodsPath(d.Namespace), metav1.FormatLabelSelector(d.Spec.Selector))
	if err != nil || len(pods) < 2 {
		return false, err
	}
	newest := slices.MaxFunc(pods, func(a, b pod) int { return a.CreationTimestamp.Compare(b.CreationTimestamp.Time) })
	mustStay := slices.ContainsFunc(pods, func(p pod) bool {
		return p.Spec.NodeName != newest.Spec.NodeName || !p.isReady() || p.isStateful()
	})
	hasTarget := slices.ContainsFunc(nodes, func(n nodeObject) bool {
		return n.Name != newest.Spec.NodeName && d.fits(n) && n.hasReturnedSince(newest.CreationTimestamp.Time)
	})
	if mustStay || !hasTarget {
		return false, nil
	}
	if err := e.evict(ctx, []pod{newest}); err != nil {
		return false, err
	}
	err = e.pods.GetJSON(ctx, newest.path(), &newest) // a budget may have kept it
	return newest.DeletionTimestamp != nil || kubeapi.IsStatus(err, http.StatusNotFound), ignoreStatus(err, http.StatusNotFound)
}

// hasReturnedSince reports whether the Node accepts pods, and became ready or was uncordoned by Muster after a time. A
// time in the future does not count yet, so a wrong clock causes no more than one eviction.
func (n nodeObject) hasReturnedSince(since time.Time) bool {
	isRecent := func(t time.Time) bool { return t.After(since) && t.Before(time.Now()) }
	uncordonedAt, _ := time.Parse(time.RFC3339, n.Annotations[uncordonAnnotation]) // zero if it never was
	hasReturned := isRecent(uncordonedAt) || isRecent(n.Status.Conditions.readyChangedAt())
	return hasReturned && !slices.ContainsFunc(n.Spec.Taints, isTransient)
}
