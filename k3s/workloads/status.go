package workloads

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	kubejson "k8s.io/apimachinery/pkg/util/json"

	"github.com/muster-edge/muster/internal/netprobe"
	"github.com/muster-edge/muster/internal/redact"
	"github.com/muster-edge/muster/k3s/drift"
	"github.com/muster-edge/muster/k3s/kubeapi"
)

// Object is the state of a declared object, or of a workload that one owns.
type Object struct {
	Kind, Namespace, Name string
	// Version changes with the spec of the object or its owner, and when it is created again.
	Version uint32
	// IsAddon marks what K3s installs itself, or for a declared object.
	IsAddon bool
	// NotReady is the reason why the object has not reached its desired state, or "" if it has.
	NotReady string
	// HasFailed means that the object will never be ready unless it is changed.
	HasFailed bool
	// IsUnconfirmed marks a custom resource whose status has no conditions. Its operator may not have seen it yet.
	IsUnconfirmed bool
	// Pods are the pods of a Deployment, StatefulSet, DaemonSet, ReplicaSet or Job, or the Pod itself, until they end.
	Pods []Pod
	// OwnedPods are those that an operator runs for the object. They are assessed as other objects.
	OwnedPods []Pod

	// IsWorkload marks the kinds that keep pods running, in the result of [Observe]. Wanted is how many they, or an
	// operator's resource, should have.
	IsWorkload bool
	Wanted     int
	// IsUpdating means that some pods of a [Workload] have an earlier template.
	IsUpdating bool
	// Ports are those on which it should answer.
	Ports []netprobe.Port
	// Backup is nil unless the object is a CronJob that is marked as a backup.
	Backup *Backup

	owner types.UID
	isNew bool // see [Request.IsNew]
	// selector is that of a Service, and podLabels are those of a workload's pods.
	selector, podLabels map[string]string
}

// UnreadyPod returns the first pod that is not ready, or the zero value.
func (o Object) UnreadyPod() Pod {
	if i := slices.IndexFunc(o.Pods, func(p Pod) bool { return p.NotReady != "" }); i >= 0 {
		return o.Pods[i]
	}
	return Pod{}
}

// Pod is the state of a pod.
type Pod struct {
	Namespace, Name, UID string
	// Node is empty until the pod is scheduled.
	Node string
	// NotReady is the reason why the pod is not ready, or "" if it is.
	NotReady    string
	Terminating bool
	// Restarts counts the restarts of all its containers. LastExit describes how one of them last ended, and is empty
	// if a restart of the node explains that.
	Restarts int
	LastExit string
	// Stuck marks a StatefulSet's pod that is of an obsolete revision and does not become ready. Kubernetes never
	// replaces it, even after a rollback (kubernetes#67250).
	Stuck bool
	// LacksImage means that a container waits for an image that cannot be pulled.
	LacksImage bool
	Images     []string
	// IsFlapping marks a pod that has crashed, and has not been ready for a minute since.
	IsFlapping bool
	// KeepsCrashing marks a pod that has crashed more than once, the last time after it had served for a short while.
	KeepsCrashing bool
	// IsNew marks a pod that has only just been created, and has not crashed.
	IsNew bool
	// IsUnschedulable means that the scheduler has found no node for the pod.
	IsUnschedulable bool
	// Crash is the last crash of a container that has not recovered from it, or zero.
	Crash Crash
}

// Crash is an exit of a container that should keep running.
type Crash struct {
	// At is on the clock of the pod's node.
	At     time.Time
	RanFor time.Duration
}

// RecoveryTime returns how long the container must run to have recovered: twice as long as before the crash, between one
// and ten minutes.
func (c Crash) RecoveryTime() time.Duration {
	return min(max(2*c.RanFor, podStartTime), crashBackoffReset)
}

// IsIsolated reports whether the container had run for so long that the kubelet has forgotten any earlier crash.
func (c Crash) IsIsolated() bool { return c.RanFor >= crashBackoffReset }

// Observe returns the state of the declared objects, and of the workloads that operators have created for them. It
// omits the kinds that have no status, unless pods need an object that is missing or was edited. No message quotes one
// of the values, which are a stream of YAML documents.
func Observe(
	ctx context.Context, api *kubeapi.Client, declared []*unstructured.Unstructured, values string,
) ([]Object, error) {
	s := newSession(api)
	var objects []object
	for _, o := range declared {
		objects = append(objects, object{*o})
	}
	var all []Object
	var owners []metav1.ObjectMeta
	positions := map[types.UID]int{} // of the owners in all
	for _, o := range objects {
		path, hasStatus, err := s.resolver.Locate(ctx, &o.Unstructured)
		state := Object{Kind: o.GetKind(), Namespace: o.GetNamespace(), Name: o.GetName()}
		if err == nil && (hasStatus || o.isCustom()) {
			var live liveObject
			live, err = s.observe(ctx, o, values, &state)
			if err == nil {
				err = s.compareWithDeclared(ctx, o, live, &state)
			}
			state.Backup = backupOf(o, live)
			state.IsUnconfirmed = hasStatus && o.isCustom() && len(live.Status.Conditions) == 0
			if err == nil && (o.isCustom() || o.isWorkload()) {
				owners = append(owners, live.Metadata)
				positions[live.Metadata.UID] = len(all)
			}
		} else if err == nil && slices.Contains(podInputKinds, o.groupKind()) {
			var live object
			if err = s.api.GetJSON(ctx, path, &live); err == nil {
				state.NotReady = drift.Find(&o.Unstructured, &live.Unstructured)
			}
		}
		_, isRefused := errors.AsType[*kubeapi.StatusError](kubeapi.IgnoreAbsent(err))
		if isRefused { // an outage of the API server causes the same errors
			_, down := s.api.Get(ctx, "/readyz")
			isRefused = down == nil
		}
		switch {
		case kubeapi.IsAbsent(err) && o.groupKind() == kubeapi.KindJob: // ttlSecondsAfterFinished
		case kubeapi.IsAbsent(err):
			state.NotReady = "it does not exist"
		case isRefused: // for example, the application's conversion webhook is down
			state.NotReady = redact.Values(err.Error(), values)
		case err != nil:
			return nil, err
		case !hasStatus && !o.isCustom() && state.NotReady == "":
			continue
		}
		all = append(all, state)
	}
	dropIdlePorts(all)
	owned, pods, err := s.observeOwned(ctx, owners, values)
	if err != nil {
		return nil, err
	}
	for i, o := range owned {
		owned[i].Version ^= all[positions[o.owner]].Version
	}
	for uid, i := range positions {
		all[i].OwnedPods = pods[uid]
	}
	addons, err := s.observeConfigured(ctx, objects, values)
	return slices.Concat(all, owned, addons), err
}

// observe fills in the state of an object.
func (s *session) observe(ctx context.Context, o object, values string, state *Object) (liveObject, error) {
	var text json.RawMessage
	if _, err := s.resolver.Get(ctx, &o.Unstructured, &text); err != nil {
		return liveObject{}, err
	}
	live, err := decodeLive(text)
	if err != nil {
		return live, err
	}
	kind := o.groupKind()
	if reason := live.notReadyReason(); reason != "" {
		state.NotReady = redact.Values(reason, values)
		state.HasFailed = live.hasFailed()
	}
	state.Version = live.version()
	live.describePorts(state)
	state.IsWorkload = o.isWorkload()
	if state.IsWorkload {
		state.Wanted = max(live.Spec.Replicas, live.Status.DesiredNumberScheduled)
	}
	var pods []liveObject
	if kind == kubeapi.KindPod {
		pods = append(pods, live)
	} else if slices.Contains(kubeapi.PodOwnerKinds, kind) {
		selector, err := metav1.LabelSelectorAsSelector(live.Spec.Selector)
		if err != nil {
			return live, err
		}
		path := kubeapi.CollectionPath("/api/v1", state.Namespace, "pods")
		pods, err = kubeapi.List[liveObject](ctx, s.api, path, selector.String(), kubeapi.WholeObjects)
		if err != nil {
			return live, err
		}
		pods = slices.DeleteFunc(pods, func(p liveObject) bool { return !p.isPodOf(live, state.Kind) })
	}
	for _, p := range pods {
		if !p.hasEnded() {
			pod := p.pod(values)
			pod.Stuck = kind == kubeapi.KindStatefulSet && live.isBlockedBy(p, pod)
			state.Pods = append(state.Pods, pod)
		}
	}
	lacksPods := slices.Contains(kubeapi.PodOwnerKinds, kind) && len(state.Pods) < max(state.Wanted, 1)
	if lacksPods && state.NotReady != "" && kind != kubeapi.KindDeployment { // whose status has the reason
		if refusal := s.podRefusal(ctx, live); refusal != "" {
			state.NotReady = redact.Values(refusal, values)
		}
	}
	return live, nil
}

// maxRefusalAge exceeds the longest pause between a controller's attempts to create a pod.
const maxRefusalAge = 20 * time.Minute

// podRefusal returns why a workload has recently failed to create a pod, as under Pod Security, or "" if that is unknown.
func (s *session) podRefusal(ctx context.Context, workload liveObject) string {
	query := url.Values{"fieldSelector": {"involvedObject.uid=" + string(workload.Metadata.UID)}}
	var last corev1.Event
	path := kubeapi.CollectionPath("/api/v1", workload.Metadata.Namespace, "events")
	err := kubeapi.Each(ctx, s.api, path+"?"+query.Encode(), "", kubeapi.WholeObjects, func(e corev1.Event) {
		if !e.LastTimestamp.Time.Before(last.LastTimestamp.Time) {
			last = e
		}
	})
	if err == nil && last.Reason == "FailedCreate" && time.Since(last.LastTimestamp.Time) < maxRefusalAge {
		return last.Message
	}
	return ""
}

// DeletePod deletes a pod gracefully, if it still exists.
func (c *Client) DeletePod(ctx context.Context, pod Pod) error {
	s, err := c.open()
	if err != nil {
		return err
	}
	defer s.api.Close()
	return kubeapi.IgnoreAbsent(s.api.Delete(ctx, "/api/v1/namespaces/"+pod.Namespace+"/pods/"+pod.Name, pod.UID))
}

// liveObject has the fields of all kinds that Muster reads, so that one type serves custom resources too.
type liveObject struct {
	Metadata metav1.ObjectMeta
	Spec     struct {
		Replicas                   int
		Selector                   *metav1.LabelSelector
		NodeName, Type             string
		RestartPolicy              string
		Containers, InitContainers []struct{ Image string }
		Template                   struct {
			Metadata struct{ Labels map[string]string }
			Spec     struct {
				NodeSelector map[string]string
				Containers   []struct{ Ports []corev1.ContainerPort }
			}
		}
		UpdateStrategy struct {
			Type          string
			RollingUpdate struct{ Partition int }
		}
	}
	Status struct {
		ObservedGeneration *int64
		Conditions         []liveCondition

		Replicas, UpdatedReplicas, AvailableReplicas                                            int
		DesiredNumberScheduled, CurrentNumberScheduled, UpdatedNumberScheduled, NumberAvailable int

		CurrentRevision, UpdateRevision string
		Active, Ready, Failed           int    // pods of a Job
		LastSuccessfulTime              string // of a CronJob
		LoadBalancer                    struct{ Ingress []struct{ IP string } }

		Phase                                    string
		InitContainerStatuses, ContainerStatuses []liveContainer
	}

	whole object // set by decodeLive
}

func decodeLive(text []byte) (live liveObject, err error) {
	// Other kinds may use the names of the fields for other types.
	if err := kubeapi.Decode(text, &live); err != nil {
		if _, isOtherType := errors.AsType[*json.UnmarshalTypeError](err); !isOtherType {
			return live, err
		}
	}
	err = kubejson.Unmarshal(text, &live.whole.Object) // unlike encoding/json, it keeps integers
	return live, err
}

type liveCondition struct {
	Type, Status, Reason, Message, LastTransitionTime string
	ObservedGeneration                                int64
}

type liveContainer struct {
	Name, Image      string
	Ready            bool
	RestartCount     int
	State, LastState struct {
		Running    *struct{ StartedAt time.Time }
		Waiting    struct{ Reason string }
		Terminated struct {
			Reason                string
			ExitCode              int
			StartedAt, FinishedAt time.Time
		}
	}
}

func (c liveContainer) lastCrash() Crash {
	exit := c.LastState.Terminated
	if exit.StartedAt.Unix() <= 0 { // it could not be started
		return Crash{At: exit.FinishedAt}
	}
	return Crash{At: exit.FinishedAt, RanFor: exit.FinishedAt.Sub(exit.StartedAt)}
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

func (o liveObject) version() uint32 {
	return keyOf(o.Metadata.UID, o.whole.Object["spec"], o.Metadata.Annotations[netprobe.Annotation])
}

func (o liveObject) hasEnded() bool {
	return o.Status.Phase == "Succeeded" || o.Status.Phase == "Failed"
}

// isPodOf reports whether a workload controls the pod. A selector often matches an application's other pods too.
func (o liveObject) isPodOf(workload liveObject, kind string) bool {
	owner := metav1.GetControllerOf(&o.Metadata)
	if owner == nil || kind != "Deployment" {
		return owner != nil && owner.UID == workload.Metadata.UID
	}
	return o.deploymentName(owner) == workload.Metadata.Name
}

// deploymentName returns the name of the Deployment that has created a pod's owner, or "" if there is none.
func (o liveObject) deploymentName(owner *metav1.OwnerReference) string {
	name, hasHash := strings.CutSuffix(owner.Name, "-"+o.Metadata.Labels["pod-template-hash"])
	if owner.Kind != "ReplicaSet" || !hasHash {
		return ""
	}
	return name
}

// pod returns the state of a Pod. It omits termination messages, which are the application's output.
func (o liveObject) pod(values string) Pod {
	p := Pod{
		Namespace: o.Metadata.Namespace, Name: o.Metadata.Name, UID: string(o.Metadata.UID), Node: o.Spec.NodeName,
		Terminating: o.Metadata.DeletionTimestamp != nil, IsUnschedulable: o.condition("PodScheduled", "False") != "",
	}
	var waiting string
	for i, c := range slices.Concat(o.Status.InitContainerStatuses, o.Status.ContainerStatuses) {
		p.Restarts += c.RestartCount
		exit := c.LastState.Terminated
		// A power cut leaves no exit status, so containerd reports "Unknown", and init containers run again.
		isLost := exit.Reason == "Unknown" || exit.Reason == "ContainerStatusUnknown"
		isInit := i < len(o.Status.InitContainerStatuses)
		isFinishedInit := isInit && exit.ExitCode == 0
		if exit.Reason != "" && !isLost && !isFinishedInit {
			p.LastExit = redact.Values(fmt.Sprintf("%s with code %d", exit.Reason, exit.ExitCode), "")
			isLooping := c.State.Waiting.Reason == "CrashLoopBackOff"
			p.IsFlapping = p.IsFlapping || isLooping || time.Since(exit.FinishedAt) < podStartTime
			crash := c.lastCrash()
			if crash.RanFor > minServingTime && !crash.IsIsolated() {
				p.KeepsCrashing = p.KeepsCrashing || c.RestartCount > 1
			}
			hasCompleted := isInit && c.State.Terminated.Reason == "Completed"
			hasRecovered := c.State.Running != nil && time.Since(c.State.Running.StartedAt) >= crash.RecoveryTime()
			if !hasCompleted && !hasRecovered && crash.At.After(p.Crash.At) {
				p.Crash = crash
			}
		}
		if isInit && c.State.Running != nil && !c.Ready {
			waiting = cmp.Or(waiting, "it waits for its init container "+c.Name+"; see that container's log")
		}
		if reason := c.State.Waiting.Reason; reason != "" && waiting == "" {
			waiting = reason + " (image " + c.Image + ")"
			p.LacksImage = strings.Contains(reason, "Image")
		}
	}
	for _, c := range slices.Concat(o.Spec.InitContainers, o.Spec.Containers) {
		p.Images = append(p.Images, c.Image)
	}
	p.IsFlapping = p.IsFlapping || (p.LastExit != "" && time.Since(o.readinessChanged()) < podStartTime)
	p.IsNew = p.Restarts == 0 && time.Since(o.Metadata.CreationTimestamp.Time) < podStartTime
	if o.condition("Ready", "True") == "" {
		reason := cmp.Or(o.condition("PodScheduled", "False"), waiting, o.condition("Ready", "False"), "it is starting")
		p.NotReady = redact.Values(reason, values)
	}
	return p
}

// podStartTime is how long a pod that does not crash may be unready before it counts as stuck.
const podStartTime = time.Minute

const (
	// minServingTime tells a crash from a failed start, which is common while a pod's database starts.
	minServingTime = 10 * time.Second
	// crashBackoffReset is how long a container must run before the kubelet forgets its crashes.
	crashBackoffReset = 10 * time.Minute
)

// isBlockedBy reports whether a StatefulSet's rolling update waits for an obsolete pod that does not become ready.
func (o liveObject) isBlockedBy(live liveObject, p Pod) bool {
	strategy := o.Spec.UpdateStrategy
	observed := o.Status.ObservedGeneration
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
