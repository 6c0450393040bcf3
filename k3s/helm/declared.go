package helm

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	autoscalingv1 "k8s.io/api/autoscaling/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/utils/ptr"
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
	state.NotReady = cmp.Or(state.NotReady, findEdit(declared, live.whole))
	switch kind := declared.groupKind(); {
	case kind == kindService:
		change := findServiceChange(as[corev1.Service](declared).Spec, as[corev1.Service](live.whole).Spec)
		state.NotReady = cmp.Or(state.NotReady, change)
	case kind == kindDaemonSet:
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
	path := collectionPath("/apis/autoscaling/v1", workload.Metadata.Namespace, "horizontalpodautoscalers")
	all, err := list[autoscalingv1.HorizontalPodAutoscaler](ctx, s, path, "", wholeObjects)
	return slices.ContainsFunc(all, func(a autoscalingv1.HorizontalPodAutoscaler) bool {
		target := a.Spec.ScaleTargetRef
		if target.Kind != workload.whole.GetKind() || target.Name != workload.Metadata.Name {
			return false
		}
		return workload.Spec.Replicas >= int(ptr.Deref(a.Spec.MinReplicas, 1)) || metav1.GetControllerOf(&a) != nil
	}), ignoreAbsent(err)
}

// findServiceChange returns what a Service has lost of its manifest, or "". Controllers may add to it.
func findServiceChange(declared, live corev1.ServiceSpec) string {
	isPublished := declared.Type == corev1.ServiceTypeNodePort || declared.Type == corev1.ServiceTypeLoadBalancer
	if isPublished && live.Type != declared.Type {
		return "its type was changed"
	}
	if !labels.SelectorFromValidatedSet(declared.Selector).Matches(labels.Set(live.Selector)) {
		return "its selector was changed"
	}
	for _, want := range declared.Ports {
		target := cmp.Or(want.TargetPort, intstr.FromInt32(want.Port))
		isKept := func(p corev1.ServicePort) bool {
			hasTarget := p.TargetPort == target || target == intstr.FromString("")
			return p.Port == want.Port && hasTarget && p.NodePort == cmp.Or(want.NodePort, p.NodePort)
		}
		if !slices.ContainsFunc(live.Ports, isKept) {
			return fmt.Sprintf("its port %d was changed", want.Port)
		}
	}
	return ""
}
