package workloads

import (
	"cmp"
	"fmt"
	"slices"

	kstatus "github.com/fluxcd/cli-utils/pkg/kstatus/status"

	"github.com/muster-edge/muster/k3s/kubeapi"
)

// notReadyReason returns why an object has not reached its desired state, or "" if it has. The answer is that of
// kstatus, which Helm, Flux and Zarf use too, except where that accepts too much or waits for ever.
func (o liveObject) notReadyReason() string {
	kind := o.whole.groupKind()
	isObserved := o.Status.ObservedGeneration != nil && *o.Status.ObservedGeneration >= o.Metadata.Generation
	switch {
	case o.Metadata.DeletionTimestamp != nil:
		return "it is being deleted"
	case kind == "PersistentVolumeClaim": // most are bound only when a pod uses them, and that pod is assessed
		return ""
	case kind == kubeapi.KindJob:
		return o.jobProblem()
	case kind == kubeapi.KindPod && o.Status.Phase == "Succeeded":
		return ""
	case kind == kubeapi.KindPod && o.Status.Phase == "Failed":
		return "it has failed"
	case kind == kubeapi.KindService && o.Spec.Type == "LoadBalancer" && len(o.Status.LoadBalancer.Ingress) == 0:
		return "it has no address; another LoadBalancer, such as Traefik's, may have its ports"
	case o.whole.isWorkload() && !isObserved:
		return "its controller has not seen the change yet"
	case o.whole.isWorkload() && o.Spec.UpdateStrategy.Type == "OnDelete": // its pods are not updated, but must run
		want := max(o.Spec.Replicas, o.Status.DesiredNumberScheduled)
		if available := max(o.Status.AvailableReplicas, o.Status.NumberAvailable); available < want {
			return fmt.Sprintf("%d of %d pods are available", available, want)
		}
		return ""
	}
	// An error means that a custom resource uses the conventional fields for something else.
	if result, err := kstatus.Compute(&o.whole.Unstructured); err == nil && result.Status != kstatus.CurrentStatus {
		return cmp.Or(o.condition("ReplicaFailure", "True"), result.Message, "its status is "+result.Status.String())
	}
	return o.conditionProblem()
}

// conditionProblem covers the conventions that kstatus lacks: those of prometheus-operator, OpenShift, the Gateway API
// and APIService, and a condition that describes an earlier generation.
func (o liveObject) conditionProblem() string {
	for _, c := range o.Status.Conditions {
		if !slices.Contains([]string{"Ready", "Available", "Reconciled", "Programmed"}, c.Type) {
			continue
		}
		if c.Status == "False" {
			return o.condition(c.Type, c.Status)
		}
		if c.ObservedGeneration != 0 && c.ObservedGeneration < o.Metadata.Generation {
			return "its controller has not seen the change yet"
		}
	}
	return o.condition("Degraded", "True")
}

// jobProblem returns why a Job is neither complete nor running, or "". It is stricter than kstatus, because a Job takes
// longer than the default soak to exhaust its retries.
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

// hasFailed reports whether Kubernetes has given up on an object. kstatus's verdict Failed does not mean that: it
// includes pods that wait for a node or a database.
func (o liveObject) hasFailed() bool {
	switch o.whole.groupKind() {
	case kubeapi.KindJob:
		return o.condition("Failed", "True") != ""
	case kubeapi.KindPod:
		return o.Status.Phase == "Failed"
	case kubeapi.KindCRD:
		return o.condition("NamesAccepted", "False") != ""
	}
	return false
}

// Outcome reports whether a Job or a Pod, given as JSON, has ended, and why it failed if it did.
func Outcome(text []byte) (hasEnded bool, failure string, _ error) {
	var live liveObject
	if err := kubeapi.Decode(text, &live); err != nil {
		return false, "", err
	}
	if live.Status.Phase == "Failed" {
		failure = "its pod failed"
	}
	failure = cmp.Or(live.condition("Failed", "True"), live.condition("FailureTarget", "True"), failure)
	hasSucceeded := live.Status.Phase == "Succeeded" || live.condition("Complete", "True") != ""
	return hasSucceeded || failure != "", failure, nil
}
