package admin

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	autoscalingv2 "k8s.io/api/autoscaling/v2"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/utils/ptr"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/k3s/upstream"
)

const (
	// addonReplicas is how many pods of an add-on run if there are enough nodes.
	addonReplicas = 2
	// replicasAnnotation is the replica count that Muster last set. Any other count is a user's.
	replicasAnnotation = "muster/replicas"

	systemDeployments = "/apis/apps/v1/namespaces/" + systemNamespace + "/deployments/"
	systemAutoscalers = "/apis/autoscaling/v2/namespaces/" + systemNamespace + "/horizontalpodautoscalers"
)

// ReplicateCoreDNS gives K3s's CoreDNS two replicas if two Nodes can run them, and otherwise one. It does nothing if a
// user has scaled, replaced or disabled it.
func (c *Cluster) ReplicateCoreDNS(ctx context.Context) error {
	err := c.withClient(k3s.Server, func(client apiClient) error {
		d, found, err := client.findAddon(ctx, upstream.CoreDNS)
		if !found {
			return err
		}
		var suitable int32
		if err := kubeapi.Each(ctx, client.Client, "/api/v1/nodes", "", kubeapi.WholeObjects, func(n nodeObject) {
			if d.fits(n) {
				suitable++
			}
		}); err != nil {
			return err
		}
		return client.scaleCoreDNS(ctx, d, max(1, min(suitable, addonReplicas)))
	})
	if err != nil {
		return fmt.Errorf("replicate CoreDNS: %w", err)
	}
	return nil
}

// findAddon returns a Deployment in kube-system, unless it does not exist or has an autoscaler.
func (c apiClient) findAddon(ctx context.Context, name string) (d deployment, found bool, err error) {
	autoscaled := false
	if err = c.GetJSON(ctx, systemDeployments+name, &d); err == nil {
		err = kubeapi.Each(ctx, c.Client, systemAutoscalers, "", kubeapi.WholeObjects, func(a autoscalingv2.HorizontalPodAutoscaler) {
			autoscaled = autoscaled || a.Spec.ScaleTargetRef.Name == name
		})
	}
	return d, err == nil && !autoscaled, ignoreStatus(err, http.StatusNotFound)
}

// scaleCoreDNS sets the replica count, unless that is a user's.
func (c apiClient) scaleCoreDNS(ctx context.Context, d deployment, replicas int32) error {
	isBundled := d.Annotations[upstream.AddonAnnotation] == upstream.CoreDNS
	isOurs := strconv.Itoa(int(d.replicas())) == cmp.Or(d.Annotations[replicasAnnotation], "1")
	if !isBundled || !isOurs || d.replicas() == replicas {
		return nil
	}
	err := c.sendJSON(ctx, http.MethodPatch, systemDeployments+upstream.CoreDNS, map[string]any{
		"metadata": map[string]any{
			"resourceVersion": d.ResourceVersion,
			"annotations":     map[string]string{replicasAnnotation: strconv.Itoa(int(replicas))},
		},
		"spec": map[string]int32{"replicas": replicas},
	})
	return ignoreStatus(err, http.StatusConflict)
}

// deployment adds this package's rules to a Deployment.
type deployment struct{ appsv1.Deployment }

func (d deployment) replicas() int32 { return ptr.Deref(d.Spec.Replicas, 0) }

// isTransient reports whether Kubernetes set the taint, because the Node is starting, down, cordoned or under pressure.
func isTransient(t corev1.Taint) bool {
	return strings.HasPrefix(t.Key, "node.kubernetes.io/") || strings.HasPrefix(t.Key, "node.cloudprovider.kubernetes.io/")
}

// fits reports whether the Deployment's pods can run on a Node while that is healthy. A Node that is down still counts,
// so that its replica returns with it.
func (d deployment) fits(n nodeObject) bool {
	spec := d.Spec.Template.Spec
	if spec.NodeName != "" {
		return spec.NodeName == n.Name
	}
	for key, value := range spec.NodeSelector {
		if n.Labels[key] != value {
			return false
		}
	}
	return !slices.ContainsFunc(n.Spec.Taints, func(t corev1.Taint) bool {
		return !isTolerated(t, spec.Tolerations) && !isTransient(t) && t.Effect != corev1.TaintEffectPreferNoSchedule
	})
}

func (c apiClient) sendJSON(ctx context.Context, method, path string, object any) error {
	body, err := json.Marshal(object)
	if err == nil {
		_, err = c.Do(ctx, method, path, body)
	}
	return err
}

// ignoreStatus returns nil if err is a response with one of the codes, and otherwise err.
func ignoreStatus(err error, codes ...int) error {
	if slices.ContainsFunc(codes, func(code int) bool { return kubeapi.IsStatus(err, code) }) {
		return nil
	}
	return err
}
