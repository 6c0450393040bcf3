package workloadtrial

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/workloads"
	"github.com/muster-edge/muster/node/controller/checks"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/roles/rollout"
)

const (
	// stallTime is how long a member may fail to work before the wait is [rollout.Assessment.IsStalled].
	stallTime = 2 * time.Minute
	// startTime is how long a change waits for pods that are starting before it records its baseline, as after a power cut.
	startTime = time.Minute
)

// observation is the cluster at one moment.
type observation struct {
	workloads []workloads.Workload
	requests  []checks.Exchange
	// err is why there are none. isServing means that some master's API server is ready.
	err       error
	isServing bool
	// elapsed is the time since the previous observation.
	elapsed time.Duration
}

// rule assesses the observations of one trial. It has no I/O and no clock.
type rule struct {
	// deadline is how long a pod may be unready on a changed node.
	deadline time.Duration

	elapsed          time.Duration
	previous, timers map[timerKey]*timer
	// served holds the names of the workloads that served when no node last had a lease, in the baseline or not. It
	// is nil if this coordinator has not seen that.
	served map[string]bool
}

// timerKey names a state, and the pod or the member that is in it.
type timerKey struct {
	state   string
	subject any
}

// timer measures a state. It ends with the first observation that does not use it.
type timer struct {
	elapsed time.Duration // since the state was first observed
	step    time.Duration // the part of elapsed since the previous observation
	// lastExcusedCrash is a pod's last crash within crashTime.
	lastExcusedCrash time.Time
	failing          health.FailureTimer
}

// begin starts an observation.
func (r *rule) begin(o observation) {
	r.elapsed = o.elapsed
	r.previous = r.timers
	r.timers = map[timerKey]*timer{}
}

func (r *rule) timer(state string, subject any) *timer {
	key := timerKey{state, subject}
	if r.timers[key] == nil {
		t := &timer{}
		if before := r.previous[key]; before != nil {
			*t = *before
			t.elapsed += r.elapsed
			t.step = r.elapsed
		}
		r.timers[key] = t
	}
	return r.timers[key]
}

// assess applies the table to an observation. The trial has no baseline if it is about to begin. With skipsGates, a member
// leaves the baseline once it would stall the change.
func (r *rule) assess(c cluster, trial rollout.Trial, o observation, skipsGates bool) rollout.Assessment {
	r.begin(o)
	all := c.classify(o.workloads)
	if !c.hasLease && o.err == nil {
		r.served = map[string]bool{}
		for _, w := range all {
			r.served[w.String()] = w.serves()
		}
	}
	a := rollout.Assessment{Working: baselineOf(all, o.requests)}
	if !skipsGates {
		a.LastPods = lastPods(all)
	}
	if o.err == nil && trial.Baseline == nil && len(a.Working) > rollout.MaxWorkloads {
		o.err = fmt.Errorf("it can watch %d, and the cluster has %d; exempt some namespaces", rollout.MaxWorkloads, len(a.Working))
	}
	if len(a.Working) > rollout.MaxWorkloads {
		a.Working = nil
	}
	switch {
	case o.err != nil:
		return r.awaitAnswer(o, skipsGates)
	case trial.Baseline == nil:
		a.Wait = r.awaitStartingPods(all, a.Working)
		return a
	}

	var first finding
	for _, f := range r.assessMembers(c, trial, all, o.requests) {
		f.isStalled = r.timer("waiting", f.suspect.Key).elapsed >= stallTime
		if skipsGates && f.verdict == undecided && f.isStalled {
			a.Skipped = append(a.Skipped, f.suspect.Key)
		} else if slices.Compare(f.rank(), first.rank()) > 0 {
			first = f
		}
	}
	if first.verdict == works {
		return a
	}
	a.Wait = condition.WaitingForWorkload.New("workload", first.name, "reason", first.reason)
	switch {
	case first.verdict == displaced:
		r.timers = nil // other members may depend on it, so nothing counts as failed meanwhile
		a.AwaitsRestart = true
	case first.verdict == failed:
		a.Failure = condition.WorkloadBroken.New("workload", first.name, "node", first.suspect.Node, "reason", first.reason)
		a.Suspect = first.suspect
	case !first.isStalled:
	case r.lacksDistinctPod(all): // if the member depends on that pod, each further drain would stop it again
		a.AwaitsRestart = true
	default:
		a.Wait = first.stall(c)
		a.IsStalled = true
	}
	return a
}

// assessMembers returns the findings for the members of the baseline that do not work, and for the displaced workloads.
func (r *rule) assessMembers(c cluster, trial rollout.Trial, all []workload, requests []checks.Exchange) (found []finding) {
	for _, w := range all {
		before, isMember := trial.Baseline[w.Version]
		// Members may depend on a workload outside the baseline. A wait for them would end the drain, again and again.
		if f, isDisplaced := w.displacement(); isDisplaced && (isMember || r.hasServed(w)) {
			found = append(found, f)
		} else if isMember && !w.IsExempt {
			found = append(found, r.assessWorkload(c, w, before))
		}
	}
	for _, q := range requests {
		if _, isMember := trial.Baseline[q.Version]; isMember {
			found = append(found, r.assessRequest(c, q))
		}
	}
	return slices.DeleteFunc(found, func(f finding) bool { return f.verdict == works })
}

func (r *rule) hasServed(w workload) bool { return r.served == nil || r.served[w.String()] }

// lacksDistinctPod reports whether a workload that still serves has a displaced pod for which no other can stand in.
func (r *rule) lacksDistinctPod(all []workload) bool {
	return slices.ContainsFunc(all, func(w workload) bool {
		return !w.hasInterchangeablePods() && r.hasServed(w) && w.count(podDisplaced) > 0
	})
}

// rank orders findings; the highest decides. Within a row, a stall comes first and an outage among those, and then the pod
// that is more likely to be the cause.
func (f finding) rank() []int {
	urgency := 0
	if f.isStalled && f.isDown {
		urgency = 2
	} else if f.isStalled {
		urgency = 1
	}
	return []int{int(f.verdict), urgency, int(f.pod.state)}
}

// stall returns the condition for a member that has stalled the change.
func (f finding) stall(c cluster) condition.Condition {
	switch {
	case f.pod.state == podLost:
		return condition.WorkloadAwaitsNode.New("workload", f.name, "node", cmp.Or(f.pod.node.id, c.lost))
	case !f.isDown:
		return condition.WorkloadStalled.New("workload", f.name, "reason", f.reason)
	case f.pod.state == podCannotPull:
		return condition.WorkloadLacksImage.New(
			"workload", f.name, "reason", f.reason, "node", f.pod.node.id, "namespace", f.namespace, "pod", f.pod.Name)
	}
	return condition.WorkloadDown.New("workload", f.name, "reason", f.reason, "namespace", f.namespace)
}

// awaitAnswer returns the assessment without an observation. The site's checks report that all API servers are down.
func (r *rule) awaitAnswer(o observation, skipsGates bool) rollout.Assessment {
	a := rollout.Assessment{
		Wait:      condition.WaitingForWorkload.New("workload", "the cluster's workloads", "reason", o.err),
		IsStalled: r.timer("unreadable", nil).elapsed >= stallTime,
	}
	switch {
	case a.IsStalled && skipsGates:
		return rollout.Assessment{}
	case o.isServing && r.timer("serving", nil).elapsed >= stallTime:
		a.Wait = condition.WorkloadsUnreadable.New("reason", o.err)
	}
	return a
}

// awaitStartingPods waits, for at most startTime, for a workload that may be about to belong in the baseline.
func (r *rule) awaitStartingPods(all []workload, baseline rollout.Members) condition.Condition {
	if r.timer("beginning", nil).elapsed >= startTime {
		return condition.Condition{}
	}
	for _, w := range all {
		_, isMember := baseline[w.Version]
		for _, p := range w.pods {
			if isStarting := p.state == podUnready || (p.state == podCrashing && p.serves()); isStarting && !isMember && !w.IsExempt {
				return condition.WaitingForWorkload.New("workload", w, "reason", p.problem())
			}
		}
	}
	return condition.Condition{}
}

// baselineOf returns what works now, as in [rollout.Trial.Baseline].
func baselineOf(all []workload, requests []checks.Exchange) rollout.Members {
	baseline := rollout.Members{}
	for _, w := range all {
		if working, isMember := w.workingPods(); isMember {
			baseline[w.Version] = working
			if w.ClaimsVersion != 0 {
				baseline[w.ClaimsVersion] = 0
			}
		}
	}
	for _, q := range requests {
		if q.Problem.IsZero() && !q.IsUpdating {
			baseline[q.Version] = 0
		}
	}
	return baseline
}

// lastPods returns [rollout.Assessment.LastPods].
func lastPods(all []workload) map[string]condition.Condition {
	byNode := map[string]condition.Condition{}
	for _, w := range all {
		if id, replica := w.lastWorkingNode(); id != "" && !w.IsExempt {
			byNode[id] = condition.LastReadyPod.New("workload", w, "node", id, "reason", replica.problem())
		}
	}
	return byNode
}
