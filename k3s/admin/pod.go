package admin

import (
	"net/url"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"
)

// pod is a Pod without its containers, whose quantities a worker can write; see [kubeapi.Decode].
type pod struct {
	metav1.ObjectMeta `json:"metadata"`

	Spec struct {
		NodeName     string
		NodeSelector map[string]string
		Tolerations  []corev1.Toleration
		Volumes      []map[string]any // a name, and the source under its type
	}
	Status struct {
		Phase      corev1.PodPhase
		PodIP      string
		Conditions conditions
	}
}

// defaultToleration is the one that the DefaultTolerationSeconds admission plugin adds to a pod that has none.
var defaultToleration = corev1.Toleration{
	Key: unreachableTaint.Key, Operator: corev1.TolerationOpExists, Effect: unreachableTaint.Effect,
	TolerationSeconds: new(int64(300)),
}

func isDefaultToleration(t corev1.Toleration) bool {
	return t.MatchToleration(&defaultToleration) && ptr.Equal(t.TolerationSeconds, defaultToleration.TolerationSeconds)
}

func tolerates(t corev1.Toleration, taint corev1.Taint) bool {
	matchesKey := t.Key == "" || t.Key == taint.Key
	matchesEffect := t.Effect == "" || t.Effect == taint.Effect
	matchesValue := t.Operator == corev1.TolerationOpExists || t.Value == taint.Value
	return matchesKey && matchesEffect && matchesValue
}

// localVolumeTypes hold nothing that a pod on another node could write to as well.
var localVolumeTypes = []string{"configMap", "downwardAPI", "emptyDir", "hostPath", "image", "projected", "secret"}

func (p pod) name() string { return p.Namespace + "/" + p.Name }

func (p pod) path() string {
	return "/api/v1/namespaces/" + url.PathEscape(p.Namespace) + "/pods/" + url.PathEscape(p.Name)
}

func (p pod) isControlledBy(kinds ...string) bool {
	owner := metav1.GetControllerOf(&p)
	return owner != nil && slices.Contains(kinds, owner.Kind)
}

func (p pod) usesClaim(name string) bool {
	return slices.ContainsFunc(p.Spec.Volumes, func(volume map[string]any) bool {
		source, _ := volume["persistentVolumeClaim"].(map[string]any)
		return source["claimName"] == name
	})
}

func isTolerated(taint corev1.Taint, by []corev1.Toleration) bool {
	return slices.ContainsFunc(by, func(t corev1.Toleration) bool { return tolerates(t, taint) })
}

// isStateful reports whether a second copy of the pod could corrupt data. Unknown volume types count as shared.
func (p pod) isStateful() bool {
	for _, volume := range p.Spec.Volumes {
		for field := range volume {
			if field != "name" && !slices.Contains(localVolumeTypes, field) {
				return true
			}
		}
	}
	return p.isControlledBy("StatefulSet")
}

// failsOver reports whether the pod may be evicted from a lost node before its toleration expires. Only replicas are
// known to be interchangeable: an eviction counts against a Job's backoff limit, and an operator has its own rules.
func (p pod) failsOver() bool {
	hasOwnToleration := slices.ContainsFunc(p.Spec.Tolerations, func(t corev1.Toleration) bool {
		return tolerates(t, unreachableTaint) && !isDefaultToleration(t)
	})
	return p.isControlledBy("ReplicaSet", "ReplicationController") && !p.isStateful() && !hasOwnToleration
}

// isStranded reports whether the pod leaves a lost node only once that is out of service.
func (p pod) isStranded() bool {
	return p.isStateful() && p.isEvictable() && !isTolerated(outOfServiceTaint, p.Spec.Tolerations)
}
