package application

import (
	"cmp"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/bundle/helm"
	"github.com/muster-edge/muster/k3s/workloads"
	"github.com/muster-edge/muster/node/health"
)

type verdict int

const (
	undecided verdict = iota
	passed
	failed
)

// observation is the state of the charts that have been applied, at one moment.
type observation struct {
	charts []chartState
	// unavailable holds the IDs of the nodes that are offline or restarting, by their names in Kubernetes.
	unavailable map[string]string
	// declared has the declared requests of the whole cluster, before and during a trial.
	declared []workloads.Request
	// regression is a request that worked before the change, and fails although all pods are ready.
	regression condition.Condition
	// elapsed is the time since the previous observation.
	elapsed time.Duration
}

type chartState struct {
	name    string
	id      helm.ID
	objects []workloads.Object
	// timeout replaces the deadline unless it is zero.
	timeout time.Duration
}

// maxRelapses is how often an application may stop being healthy before its healthy time counts towards the deadline.
// One relapse has other explanations, such as a drain or a failover.
const maxRelapses = 3

// A pod is crash-looping after loopCrashes restarts; a power cut explains one. It fails the application after
// maxCrashes, which the kubelet's back-off spreads over at least 70 seconds.
const loopCrashes, maxCrashes = 2, 4

// criteria are the settings of an [assessor].
type criteria struct {
	version        string
	deadline, soak time.Duration
	// failsFast ends the assessment before the deadline if waiting cannot help.
	failsFast bool
	// mustEnd applies the deadline also to the wait for a node.
	mustEnd bool
}

// assessor decides whether an application is healthy. It has no I/O and no clock.
type assessor struct {
	criteria

	spent     time.Duration // since the last change, or since a node returned
	unhealthy time.Duration // the part of spent with a problem
	relapses  int           // changes from healthy to unhealthy during spent
	soaked    time.Duration // without an unready object, a restart or a new pod
	// wasHealthy describes the previous observation.
	wasHealthy bool
	// restarts holds the pods' restart counts by UID. It is nil before the first observation.
	restarts map[string]int
	// crashes counts each pod's restarts, by UID. It stays at loopCrashes while something else may explain them.
	crashes map[string]int
	// suspectFor is how much longer the last restart keeps the deadline running while a node is unavailable.
	suspectFor time.Duration
	regressed  health.FailureTimer
}

// assess returns the verdict after another observation, and the reason unless it is passed.
func (a *assessor) assess(o observation) (verdict, condition.Condition) {
	a.suspectFor -= o.elapsed
	if hopeless := a.findHopeless(o); a.failsFast && !hopeless.IsZero() {
		return failed, hopeless
	}
	if a.regressed.Advance(!o.regression.IsZero(), o.elapsed) && a.failsFast {
		return failed, o.regression
	}
	restarted := a.findRestart(o)
	if !restarted.IsZero() {
		a.suspectFor = a.soak
	}
	problem, blockingNode := o.findProblem()
	problem = condition.First(restarted, problem, o.regression)
	isHealthy := problem.IsZero() && blockingNode == ""
	a.soaked += o.elapsed
	if !isHealthy || !a.wasHealthy {
		a.soaked = 0
	}
	if !isHealthy {
		a.unhealthy += o.elapsed
	}
	if !isHealthy && a.wasHealthy {
		a.relapses++
	}
	a.wasHealthy = isHealthy
	a.spent += o.elapsed
	switch {
	case isHealthy && a.soaked >= a.soak:
		return passed, condition.Condition{}
	case isHealthy: // the soak may outlast the deadline
		return undecided, condition.ApplicationSoaking.New("version", a.version, "soak", a.soak)
	case problem.IsZero() && a.mustEnd:
		problem = condition.ApplicationAwaitsNode.New("version", a.version, "node", blockingNode)
	case problem.IsZero():
		if a.suspectFor <= 0 {
			// The node's pods get the whole time when it returns.
			a.spent = 0
			a.unhealthy = 0
			a.relapses = 0
		}
		return undecided, condition.ApplicationAwaitsNode.New("version", a.version, "node", blockingNode)
	}
	if a.isOverdue(problem, o.deadline(a.deadline)) {
		return failed, problem
	}
	return undecided, problem
}

// isOverdue reports whether a problem fails the application. A pod that merely starts on another node, late in a long
// soak, does not.
func (a *assessor) isOverdue(problem condition.Condition, deadline time.Duration) bool {
	if problem.Code == condition.PodRestarted || a.relapses >= maxRelapses {
		return a.spent >= deadline
	}
	return a.unhealthy >= deadline
}

// deadline returns the longest time that a chart may take, among those that are not ready if there are any.
func (o observation) deadline(standard time.Duration) time.Duration {
	var ofAll, ofUnready time.Duration
	for _, chart := range o.charts {
		deadline := cmp.Or(chart.timeout, standard)
		ofAll = max(ofAll, deadline)
		if !chart.isReady() {
			ofUnready = max(ofUnready, deadline)
		}
	}
	return cmp.Or(ofUnready, ofAll, standard)
}

// findHopeless returns a condition if Kubernetes has given up on an object, or if a pod keeps crashing although nothing
// that it could be waiting for is on its way. A chart with its own timeout may crash for that long.
func (a *assessor) findHopeless(o observation) condition.Condition {
	if a.crashes == nil {
		a.crashes = map[string]int{}
	}
	isExplained := len(o.unavailable) > 0 || slices.ContainsFunc(o.charts, func(c chartState) bool {
		return slices.ContainsFunc(c.objects, a.isStarting)
	})
	for _, chart := range o.charts {
		for _, object := range chart.objects {
			if object.HasFailed {
				return objectProblem(chart.name, object)
			}
			for _, pod := range object.Pods {
				// The kubelet's first restart is immediate, so it usually precedes the first observation.
				before, isKnown := a.restarts[pod.UID]
				if pod.Restarts > before && (isKnown || pod.IsFlapping) {
					a.crashes[pod.UID]++
				}
				if isExplained || chart.timeout != 0 {
					a.crashes[pod.UID] = min(a.crashes[pod.UID], loopCrashes)
				}
				if a.crashes[pod.UID] >= maxCrashes {
					return podProblem(chart.name, pod)
				}
			}
		}
	}
	return condition.Condition{}
}

// isStarting reports whether an object is not ready for another reason than pods that are crash-looping.
func (a *assessor) isStarting(o workloads.Object) bool {
	isLooping := func(p workloads.Pod) bool { return a.crashes[p.UID] >= loopCrashes }
	mayStart := func(p workloads.Pod) bool { return p.NotReady != "" && !isLooping(p) }
	isOnlyLooping := slices.ContainsFunc(o.Pods, isLooping) && !slices.ContainsFunc(o.Pods, mayStart)
	return o.NotReady != "" && !isOnlyLooping
}

// findRestart returns a condition if a container has restarted since the previous observation, or if a pod of a healthy
// application has been replaced. An evicted pod's successor can be ready before the next observation.
func (a *assessor) findRestart(o observation) (found condition.Condition) {
	before := a.restarts
	a.restarts = map[string]int{}
	for _, chart := range o.charts {
		for _, object := range chart.objects {
			for _, pod := range object.Pods {
				a.restarts[pod.UID] = pod.Restarts
				switch restarts, isKnown := before[pod.UID]; {
				case before == nil || !o.isAssessed(pod):
				case pod.Restarts > restarts:
					found = condition.First(found, podProblem(chart.name, pod))
				case a.wasHealthy && !isKnown:
					pod.NotReady = cmp.Or(pod.NotReady, "it was created during the soak, for example after an eviction")
					found = condition.First(found, podProblem(chart.name, pod))
				}
			}
		}
	}
	return found
}

// isAssessed reports whether a pod's state says something about the application.
func (o observation) isAssessed(pod workloads.Pod) bool {
	return !pod.Terminating && o.nodeBlockingPod(pod) == ""
}

// nodeBlockingPod returns the ID of an unavailable node that a pod is on or may be waiting for, or "".
func (o observation) nodeBlockingPod(pod workloads.Pod) string {
	if pod.Node == "" {
		return first(o.unavailable)
	}
	return o.unavailable[pod.Node]
}

// nodeBlockingObject is [observation.nodeBlockingPod] for an object's pods, and for those that an operator runs for it.
func (o observation) nodeBlockingObject(object workloads.Object) (id string) {
	for _, pod := range slices.Concat(object.Pods, object.OwnedPods) {
		id = cmp.Or(id, o.nodeBlockingPod(pod))
	}
	return id
}

// first returns the lowest of the nodes' IDs, or "" if there are none.
func first(nodes map[string]string) (lowest string) {
	for _, id := range nodes {
		if lowest == "" || id < lowest {
			lowest = id
		}
	}
	return lowest
}

// findProblem returns why the first object is not ready, among those for which no unavailable node is an explanation.
// blockingNode is the ID of a node that explains another.
func (o observation) findProblem() (problem condition.Condition, blockingNode string) {
	for _, chart := range o.charts {
		for _, object := range chart.objects {
			if object.NotReady == "" {
				continue
			}
			isFailing := func(pod workloads.Pod) bool { return pod.NotReady != "" && o.isAssessed(pod) }
			if i := slices.IndexFunc(object.Pods, isFailing); i >= 0 {
				return podProblem(chart.name, object.Pods[i]), blockingNode
			}
			if id := o.nodeBlockingObject(object); id != "" {
				blockingNode = id
				continue
			}
			// A failing pod of a later object is the better explanation.
			problem = condition.First(problem, objectProblem(chart.name, object))
		}
	}
	return problem, blockingNode
}

// findUnconfirmed returns a condition if an object may count as ready only because its operator has not seen it yet.
func (o observation) findUnconfirmed() condition.Condition {
	for _, chart := range o.charts {
		for _, object := range chart.objects {
			if object.IsUnconfirmed {
				object.NotReady = "its operator has not reported on it yet"
				return objectProblem(chart.name, object)
			}
		}
	}
	return condition.Condition{}
}

func (o observation) isReady() bool {
	return !slices.ContainsFunc(o.charts, func(c chartState) bool { return !c.isReady() })
}

// isReady reports whether all objects are ready.
func (c chartState) isReady() bool {
	return !slices.ContainsFunc(c.objects, func(o workloads.Object) bool { return o.NotReady != "" })
}

func objectProblem(chart string, object workloads.Object) condition.Condition {
	return condition.ChartNotReady.New("chart", chart, "object", object.Kind+" "+object.Name, "reason", object.NotReady)
}

func podProblem(chart string, pod workloads.Pod) condition.Condition {
	if pod.Restarts > 0 && pod.LastExit != "" {
		return condition.PodRestarted.New(
			"chart", chart, "namespace", pod.Namespace, "pod", pod.Name, "restarts", pod.Restarts, "exit", pod.LastExit)
	}
	reason := pod.NotReady
	if reason == "" {
		reason = "a container has restarted"
	}
	return condition.PodNotReady.New("chart", chart, "namespace", pod.Namespace, "pod", pod.Name, "reason", reason)
}
