package workloads

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	autoscalingv1 "k8s.io/api/autoscaling/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/utils/ptr"

	"github.com/muster-edge/muster/k3s/drift"
	"github.com/muster-edge/muster/k3s/kubeapi"
)

// podInputKinds have no status, but no pod starts without them.
var podInputKinds = []string{"Secret", "ConfigMap", "ServiceAccount"}

// count returns a number in the object's spec, or fallback.
func (o object) count(field string, fallback int) int {
	if n, found, _ := unstructured.NestedNumberAsFloat64(o.Object, "spec", field); found {
		return int(n)
	}
	return fallback
}

// compareWithDeclared marks an object that has reached its state in the cluster, but not the one that its manifest
// declares. To Kubernetes, a Deployment that was scaled to zero is ready.
func (s *session) compareWithDeclared(ctx context.Context, declared object, live liveObject, state *Object) error {
	state.NotReady = cmp.Or(state.NotReady, drift.Find(&declared.Unstructured, &live.whole.Unstructured))
	switch kind := declared.groupKind(); {
	case kind == kubeapi.KindService:
		change := drift.FindInService(as[corev1.Service](declared).Spec, as[corev1.Service](live.whole).Spec)
		state.NotReady = cmp.Or(state.NotReady, change)
	case kind == kubeapi.KindDaemonSet:
		selector, _, _ := unstructured.NestedMap(declared.Object, "spec", "template", "spec", "nodeSelector")
		if state.Wanted == 0 && len(live.Spec.Template.Spec.NodeSelector) > len(selector) {
			state.NotReady = cmp.Or(state.NotReady, "its node selector was changed, and matches no node")
		}
	case declared.isCustom():
		state.Wanted = declared.count("instances", declared.count("replicas", 0))
	case declared.isWorkload() && live.Spec.Replicas < declared.count("replicas", 1):
		if isAutoscaled, err := s.isAutoscaled(ctx, live); isAutoscaled || err != nil {
			return err
		}
		state.Wanted = declared.count("replicas", 1)
		state.NotReady = fmt.Sprintf("it was scaled to %d replicas instead of %d", live.Spec.Replicas, state.Wanted)
	}
	return nil
}

// isAutoscaled reports whether an autoscaler may have chosen a workload's number of replicas. Scaling to zero by hand
// disables one. KEDA scales to zero itself, and owns an autoscaler for the other sizes.
func (s *session) isAutoscaled(ctx context.Context, workload liveObject) (bool, error) {
	path := kubeapi.CollectionPath("/apis/autoscaling/v1", workload.Metadata.Namespace, "horizontalpodautoscalers")
	all, err := kubeapi.List[autoscalingv1.HorizontalPodAutoscaler](ctx, s.api, path, "", kubeapi.WholeObjects)
	return slices.ContainsFunc(all, func(a autoscalingv1.HorizontalPodAutoscaler) bool {
		target := a.Spec.ScaleTargetRef
		if target.Kind != workload.whole.GetKind() || target.Name != workload.Metadata.Name {
			return false
		}
		return workload.Spec.Replicas >= int(ptr.Deref(a.Spec.MinReplicas, 1)) || metav1.GetControllerOf(&a) != nil
	}), kubeapi.IgnoreAbsent(err)
}
