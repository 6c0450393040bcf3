package helm

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// Object is the state of one of a release's objects.
type Object struct {
	Kind, Namespace, Name string
	// NotReady is the reason why the object has not reached its desired state, or "" if it has.
	NotReady string
	// Pods are the pods of a Deployment, StatefulSet, DaemonSet, ReplicaSet or Job, or the Pod itself, until they end.
	Pods []Pod
}

// Pod is the state of a pod.
type Pod struct {
	Namespace, Name, UID string
	// Node is empty until the pod is scheduled.
	Node string
	// NotReady is the reason why the pod is not ready, or "" if it is.
	NotReady    string
	Terminating bool
	// Restarts counts the restarts of all its containers. LastExit describes how one of them last ended.
	Restarts int
	LastExit string
	// Stuck marks a StatefulSet's pod that is of an obsolete revision and does not become ready. Kubernetes never
	// replaces it, even after a rollback (kubernetes#67250).
	Stuck bool
}

const (
	kindPod         = "Pod"
	kindJob         = "Job.batch"
	kindDeployment  = "Deployment.apps"
	kindStatefulSet = "StatefulSet.apps"
	kindDaemonSet   = "DaemonSet.apps"
	kindReplicaSet  = "ReplicaSet.apps"
)

// workloadKinds keep their pods running.
var workloadKinds = []string{kindDeployment, kindStatefulSet, kindDaemonSet, kindReplicaSet}

// Observe returns the state of the objects of a chart's release, as of its last successful revision. It omits the kinds
// that have no status.
func (c *Client) Observe(ctx context.Context, chart Chart) ([]Object, error) {
	s, err := c.open()
	if err != nil {
		return nil, err
	}
	defer s.api.Close()
	h, err := s.history(ctx, chart.ID)
	if err != nil {
		return nil, err
	}
	objects, err := s.objects(ctx, h.base)
	if err != nil {
		return nil, err
	}
	var all []Object
	for _, o := range objects {
		path, hasStatus, err := s.locate(ctx, o)
		state := Object{Kind: o.GetKind(), Namespace: o.GetNamespace(), Name: o.GetName()}
		if err == nil && hasStatus {
			err = s.observe(ctx, path, o.groupKind(), chart.Values, &state)
		}
		_, isRefused := errors.AsType[*ChartError](s.attribute(ctx, chart, ignoreAbsent(err)))
		switch {
		case isAbsent(err) && o.groupKind() == kindJob: // ttlSecondsAfterFinished
		case isAbsent(err):
			state.NotReady = "it does not exist"
		case isRefused: // for example, the chart's conversion webhook is down
			state.NotReady = redact(err.Error(), chart.Values)
		case err != nil:
			return nil, err
		case !hasStatus:
			continue
		}
		all = append(all, state)
	}
	return all, nil
}

// observe fills in the state of the object at path.
func (s *session) observe(ctx context.Context, path, kind string, values string, state *Object) error {
	var live liveObject
	// A custom resource may use the names of these fields for other types.
	if err := s.api.GetJSON(ctx, path, &live); err != nil {
		if _, isOtherType := errors.AsType[*json.UnmarshalTypeError](err); !isOtherType {
			return err
		}
	}
	if reason := live.notReadyReason(kind); reason != "" {
		state.NotReady = redact(reason, values)
	}
	var pods []liveObject
	if kind == kindPod {
		pods = append(pods, live)
	} else if kind == kindJob || slices.Contains(workloadKinds, kind) {
		selector, err := metav1.LabelSelectorAsSelector(live.Spec.Selector)
		if err != nil {
			return err
		}
		pods, err = list[liveObject](ctx, s, "/api/v1/namespaces/"+state.Namespace+"/pods", selector.String(), wholeObjects)
		if err != nil {
			return err
		}
		pods = slices.DeleteFunc(pods, func(p liveObject) bool { return !p.isPodOf(live, state.Kind) })
	}
	for _, p := range pods {
		if p.Status.Phase != "Succeeded" && p.Status.Phase != "Failed" {
			pod := p.pod(values)
			pod.Stuck = kind == kindStatefulSet && live.isBlockedBy(p, pod)
			state.Pods = append(state.Pods, pod)
		}
	}
	return nil
}

// DeletePod deletes a pod gracefully, if it still exists.
func (c *Client) DeletePod(ctx context.Context, pod Pod) error {
	s, err := c.open()
	if err != nil {
		return err
	}
	defer s.api.Close()
	return ignoreAbsent(s.api.Delete(ctx, "/api/v1/namespaces/"+pod.Namespace+"/pods/"+pod.Name, pod.UID))
}

// liveObject has the fields of all kinds that determine readiness, so that one type serves custom resources too.
type liveObject struct {
	Metadata metav1.ObjectMeta
	Spec     struct {
		Replicas       int
		Selector       *metav1.LabelSelector
		NodeName       string
		UpdateStrategy struct {
			Type          string
			RollingUpdate struct{ Partition int }
		}
	}
	Status struct {
		ObservedGeneration *int64
		Conditions         []liveCondition

		Replicas, UpdatedReplicas, AvailableReplicas                    int
		DesiredNumberScheduled, UpdatedNumberScheduled, NumberAvailable int
		CurrentRevision, UpdateRevision                                 string
		Active, Ready, Failed                                           int // pods of a Job

		Phase                                    string
		InitContainerStatuses, ContainerStatuses []liveContainer
	}
}

type liveCondition struct{ Type, Status, Reason, Message, LastTransitionTime string }

type liveContainer struct {
	Image            string
	RestartCount     int
	State, LastState struct {
		Waiting    struct{ Reason string }
		Terminated struct {
			Reason   string
			ExitCode int
		}
	}
}

// condition returns the explanation of a condition, or "" unless it has this status.
func (o liveObject) condition(conditionType, status string) string {
	for _, c := range o.Status.Conditions {
		if c.Type == conditionType && c.Status == status {
			return cmp.Or(c.Message, c.Reason, c.Type+" is "+status)
		}
	}
	return ""
}

// notReadyReason returns why an object has not reached its desired state, or "" if it has. It follows kstatus, except
// that a claim need not be bound: most are bound only when a pod uses them, and that pod is assessed. It is
// stricter with a Job, which takes longer than the default soak to exhaust its retries.
func (o liveObject) notReadyReason(kind string) string {
	spec, status := o.Spec, o.Status
	isObserved := !slices.Contains(workloadKinds, kind)
	if status.ObservedGeneration != nil {
		isObserved = *status.ObservedGeneration >= o.Metadata.Generation
	}
	switch {
	case o.Metadata.DeletionTimestamp != nil:
		return "it is being deleted"
	case !isObserved:
		return "its controller has not seen the change yet"
	}
	want, updated, available := spec.Replicas, status.UpdatedReplicas, status.AvailableReplicas
	switch kind {
	case kindDeployment:
	case kindStatefulSet:
		updated += spec.UpdateStrategy.RollingUpdate.Partition
	case kindReplicaSet:
		updated = want
	case kindDaemonSet:
		want, updated, available = status.DesiredNumberScheduled, status.UpdatedNumberScheduled, status.NumberAvailable
	case kindJob:
		return o.jobProblem()
	case kindCRD:
		if o.condition("Established", "True") == "" {
			return cmp.Or(o.condition("NamesAccepted", "False"), "it is not established")
		}
		return ""
	case kindPod:
		if status.Phase == "Succeeded" || o.condition("Ready", "True") != "" {
			return ""
		}
		return "its phase is " + status.Phase
	default:
		return cmp.Or(o.condition("Stalled", "True"), o.condition("Reconciling", "True"),
			o.condition("Ready", "False"), o.condition("Ready", "Unknown"))
	}
	switch {
	case updated < want && spec.UpdateStrategy.Type != "OnDelete":
		return cmp.Or(o.condition("ReplicaFailure", "True"), fmt.Sprintf("%d of %d pods are updated", updated, want))
	case available < want:
		return fmt.Sprintf("%d of %d pods are available", available, want)
	case status.Replicas > want:
		return "old pods are still running"
	}
	return ""
}

// jobProblem returns why a Job is neither complete nor running, or "".
func (o liveObject) jobProblem() string {
	switch failure, status := o.condition("Failed", "True"), o.Status; {
	case failure != "" || o.condition("Complete", "True") != "":
		return failure
	case status.Failed > 0 && status.Active == 0:
		return fmt.Sprintf("%d of its pods failed", status.Failed)
	case status.Ready < status.Active:
		return fmt.Sprintf("%d of %d pods are ready", status.Ready, status.Active)
	}
	return ""
}

// isPodOf reports whether a workload controls the pod. A chart's selector often matches its other pods too.
func (o liveObject) isPodOf(workload liveObject, kind string) bool {
	owner := metav1.GetControllerOf(&o.Metadata)
	if owner == nil || kind != "Deployment" {
		return owner != nil && owner.UID == workload.Metadata.UID
	}
	return owner.Kind == "ReplicaSet" && owner.Name == workload.Metadata.Name+"-"+o.Metadata.Labels["pod-template-hash"]
}

// pod returns the state of a Pod. It omits termination messages, which are the application's output.
func (o liveObject) pod(values string) Pod {
	p := Pod{
		Namespace: o.Metadata.Namespace, Name: o.Metadata.Name, UID: string(o.Metadata.UID), Node: o.Spec.NodeName,
		Terminating: o.Metadata.DeletionTimestamp != nil,
	}
	var waiting string
	for _, c := range slices.Concat(o.Status.InitContainerStatuses, o.Status.ContainerStatuses) {
		p.Restarts += c.RestartCount
		if exit := c.LastState.Terminated; exit.Reason != "" {
			p.LastExit = redact(fmt.Sprintf("%s with code %d", exit.Reason, exit.ExitCode), "")
		}
		if reason := c.State.Waiting.Reason; reason != "" && waiting == "" {
			waiting = reason + " (image " + c.Image + ")"
		}
	}
	if o.condition("Ready", "True") == "" {
		reason := cmp.Or(o.condition("PodScheduled", "False"), waiting, o.condition("Ready", "False"), "it is starting")
		p.NotReady = redact(reason, values)
	}
	return p
}

// podStartTime is how long a pod that does not crash may be unready before it counts as stuck.
const podStartTime = time.Minute

// isBlockedBy reports whether a StatefulSet's rolling update waits for an obsolete pod that does not become ready.
func (o liveObject) isBlockedBy(live liveObject, p Pod) bool {
	strategy, observed := o.Spec.UpdateStrategy, o.Status.ObservedGeneration
	updatesAll := strategy.Type != "OnDelete" && strategy.RollingUpdate.Partition == 0
	if !updatesAll || observed == nil || *observed < o.Metadata.Generation {
		return false
	}
	revision := live.Metadata.Labels["controller-revision-hash"]
	isObsolete := revision != o.Status.UpdateRevision && !p.Terminating
	// A pod of the last complete revision may be unready only because a peer restarts. Its successor would be untested.
	hasCrashed := p.Restarts > 0 && revision != o.Status.CurrentRevision
	isLate := hasCrashed || time.Since(live.readinessChanged()) > podStartTime
	return isObsolete && isLate && p.NotReady != ""
}

// readinessChanged returns when a pod last became ready or unready, or else when it was created.
func (o liveObject) readinessChanged() time.Time {
	for _, c := range o.Status.Conditions {
		if at, err := time.Parse(time.RFC3339, c.LastTransitionTime); c.Type == "Ready" && err == nil {
			return at
		}
	}
	return o.Metadata.CreationTimestamp.Time
}
