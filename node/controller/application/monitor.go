package application

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/helm"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// The thresholds of a [monitor], in observations. These are idleInterval apart.
const failureThreshold, successThreshold = 3, 2

// monitor decides when a change in the health of an installed application is lasting. Unlike in a Kubernetes probe, the
// failures need not be consecutive, because a crash-looping pod is ready from time to time.
type monitor struct {
	failures  int // since the application was last healthy for successThreshold observations
	successes int // consecutive
}

// isLasting counts an observation, and reports whether its result should be recorded.
func (m *monitor) isLasting(isHealthy bool) bool {
	if !isHealthy {
		m.failures, m.successes = m.failures+1, 0
		return m.failures >= failureThreshold
	}
	if m.successes++; m.successes < successThreshold {
		return false
	}
	m.failures = 0
	return true
}

// monitor assesses an application after its trial.
func (c *Controller) monitor(ctx context.Context, s *site.Snapshot, o observation) error {
	a := &c.attempt
	a.nextStep = time.Now().Add(idleInterval)
	// A trial must not blame the application for a lost node, but the site needs its pods whatever the cause.
	maps.DeleteFunc(o.unavailable, func(_, id string) bool {
		_, hasLease := s.RolloutState.Leases[id]
		return !hasLease
	})
	restarted := a.assessor.findRestart(o)
	outage, awaitsRestart := o.findOutage()
	problem := condition.First(outage, restarted)
	if problem.IsZero() && awaitsRestart {
		return nil
	}
	a.isSettled = a.isSettled || problem.IsZero()
	return c.recordHealth(ctx, s, problem)
}

// findOutage returns why an object is not ready, preferably as the state of a pod. It skips the objects that wait for
// an unavailable node, and reports whether there are any.
func (o observation) findOutage() (problem condition.Condition, awaitsNode bool) {
	isAwaiting := func(pod helm.Pod) bool { return o.awaitedBy(pod) != "" }
	isUnready := func(pod helm.Pod) bool { return pod.NotReady != "" }
	for _, chart := range o.charts {
		for _, object := range chart.objects {
			switch i := slices.IndexFunc(object.Pods, isUnready); {
			case object.NotReady == "":
			case i >= 0 && !isAwaiting(object.Pods[i]):
				return podProblem(chart.name, object.Pods[i]), awaitsNode
			case o.awaitedByObject(object) != "":
				awaitsNode = true
			default:
				problem = condition.First(problem, objectProblem(chart.name, object))
			}
		}
	}
	return problem, awaitsNode
}

// recordHealth counts an observation, and commits a lasting change. problem is zero if the application is healthy. The
// ledger keeps the result for every node, and for the next coordinator.
func (c *Controller) recordHealth(ctx context.Context, s *site.Snapshot, problem condition.Condition) error {
	c.attempt.nextStep = time.Now().Add(idleInterval)
	if !c.attempt.monitor.isLasting(problem.IsZero()) {
		return nil
	}
	d := rollout.ReportApplication{Desired: s.RolloutState.DesiredApplication(), Problem: problem}
	before, after := s.RolloutState.Application, rollout.Apply(s.RolloutState, d).Application
	if isSameProblem(before.Problem, after.Problem) {
		return nil
	}
	committed, err := s.CommitRollout(ctx, c.Ledger, d)
	if committed && before.Problem.IsZero() != after.Problem.IsZero() {
		c.Event("site", d.Describe(c.Names()), "", after.Health().List()...)
	}
	return err
}

// isSameProblem ignores the number of restarts. Each increase would write to the ledger and renew the alert.
func isSameProblem(a, b condition.Condition) bool {
	a.Args, b.Args = maps.Clone(a.Args), maps.Clone(b.Args)
	delete(a.Args, "restarts")
	delete(b.Args, "restarts")
	return a.Equal(b)
}
