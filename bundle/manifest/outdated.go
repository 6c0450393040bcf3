package manifest

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/muster-edge/muster/k3s/drift"
	"github.com/muster-edge/muster/k3s/kubeapi"
)

// No stamp restarts the pods of an operator, or of a workload with the strategy OnDelete. So the write that changes an
// input also lists those of them that have read another value.
const readersAnnotation = "muster/outdated-readers"

// unstampedPod is a pod that is recreated if it is deleted, but that no rolling update of Muster's replaces.
type unstampedPod struct {
	corev1.Pod

	references []reference
}

// runID changes when all of the pod's containers have started again.
func (p unstampedPod) runID() string {
	var restarts int32
	for i, c := range p.Status.ContainerStatuses {
		if i == 0 || c.RestartCount < restarts {
			restarts = c.RestartCount
		}
	}
	return fmt.Sprintf("%.6x", sha256.Sum256(fmt.Append(nil, p.UID, restarts)))
}

func (s *session) unstampedPods(ctx context.Context, namespace string) (all []unstampedPod, _ error) {
	pods, err := kubeapi.List[corev1.Pod](ctx, s.api, "/api/v1/namespaces/"+namespace+"/pods", "", kubeapi.WholeObjects)
	for _, pod := range pods {
		isJob := func(r metav1.OwnerReference) bool { return r.Kind == "Job" }
		isRecreated := len(pod.OwnerReferences) > 0 && !slices.ContainsFunc(pod.OwnerReferences, isJob)
		if !isRecreated || pod.Annotations[inputsAnnotation] != "" {
			continue
		}
		spec, err := runtime.DefaultUnstructuredConverter.ToUnstructured(&pod.Spec)
		if err != nil {
			return nil, err
		}
		all = append(all, unstampedPod{pod, referencesIn(namespace, spec)})
	}
	return all, err
}

func isOutdatedReader(pod unstampedPod, input object) bool {
	return slices.Contains(strings.Fields(annotation(input, readersAnnotation)), pod.runID())
}

// markReaders annotates an input that is about to replace live. In a rollback, the pods that have missed the change are
// the ones with the right values.
func (s *session) markReaders(ctx context.Context, o, live object, isRestore bool) error {
	unstructured.RemoveNestedField(o.Object, "metadata", "annotations", readersAnnotation) // of an accepted copy
	if live == nil {
		return nil
	}
	var changed []string
	before := drift.Data(live)
	for key, value := range drift.Data(o) {
		if value != before[key] {
			changed = append(changed, key)
		}
	}
	if len(changed) == 0 && annotation(live, readersAnnotation) == "" {
		return nil
	}
	pods, err := s.unstampedPods(ctx, o.GetNamespace())
	var readers []string
	for _, pod := range pods {
		isAffected := slices.ContainsFunc(pod.references, func(ref reference) bool {
			return nameOf(ref.input) == nameOf(o) && slices.ContainsFunc(changed, ref.uses)
		})
		isOutdated := isOutdatedReader(pod, live)
		if isAffected {
			hasRestoredValue := isRestore && isOutdated
			isOutdated = !hasRestoredValue
		}
		if isOutdated && pod.Status.Phase != corev1.PodPending {
			readers = append(readers, pod.runID())
		}
	}
	if len(readers) > 0 {
		mapAt(o.Object, "metadata", "annotations")[readersAnnotation] = strings.Join(readers, " ")
	}
	return err
}

// OutdatedPods returns the UIDs of a namespace's pods that have missed a change, and that only their operator or their
// deletion would restart.
func (c *Client) OutdatedPods(ctx context.Context, namespace string) (uids []string, _ error) {
	s, err := c.open()
	if err != nil {
		return nil, err
	}
	defer s.api.Close()
	pods, err := s.unstampedPods(ctx, namespace)
	inputs := map[string]object{}
	for _, pod := range pods {
		isOutdated, err := s.hasOldTemplate(ctx, &pod.Pod)
		if err != nil {
			return nil, err
		}
		for _, ref := range pod.references {
			input, err := s.lookUp(ctx, ref, inputs)
			if err != nil {
				return nil, err
			}
			isOutdated = isOutdated || isOutdatedReader(pod, input)
		}
		if isOutdated {
			uids = append(uids, string(pod.UID))
		}
	}
	return uids, err
}

func updatesOnDelete(o object) bool {
	strategy, _, _ := unstructured.NestedString(o.Object, "spec", "updateStrategy", "type")
	return strategy == "OnDelete"
}

// hasOldTemplate reports whether a pod's OnDelete workload has changed. An operator may postpone that for its own.
func (s *session) hasOldTemplate(ctx context.Context, pod *corev1.Pod) (bool, error) {
	owner := metav1.GetControllerOf(pod)
	revision := pod.Labels[appsv1.ControllerRevisionHashLabelKey]
	if owner == nil || owner.APIVersion != "apps/v1" || revision == "" {
		return false, nil
	}
	workload, _, err := s.get(ctx, kubeapi.NewObject(owner.APIVersion, owner.Kind, pod.Namespace, owner.Name))
	if workload == nil || !updatesOnDelete(workload) || len(workload.GetOwnerReferences()) > 0 {
		return false, err
	}
	status := mapAt(workload.Object, "status")
	if status["observedGeneration"] != mapAt(workload.Object, "metadata")["generation"] {
		return false, nil // it is not ready either
	}
	if owner.Kind == "StatefulSet" {
		return status["updateRevision"] != revision, nil
	}
	// A DaemonSet does not name its revision, and its generation also increases in a rollback.
	isEarlier := pod.Labels["pod-template-generation"] != annotation(workload, appsv1.DeprecatedTemplateGeneration)
	return isEarlier && status["updatedNumberScheduled"] != status["currentNumberScheduled"], nil
}
