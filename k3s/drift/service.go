package drift

import (
	"cmp"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/intstr"
)

// FindInService returns what a Service has lost of its manifest, or "". Controllers may add to it.
func FindInService(declared, live corev1.ServiceSpec) string {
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
