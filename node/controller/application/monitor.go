package application

import (
	"context"
	"slices"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/bundle/helm"
	"github.com/muster-edge/muster/internal/netprobe"
	"github.com/muster-edge/muster/k3s/workloads"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// Health returns the states of the checks of the application and its backups, and what the last observation found.
func (c *Controller) Health() (health.Results, health.Application) {
	c.mu.Lock()
	defer c.mu.Unlock()
	results := health.Results{api.CheckApplication: c.Evidence.Result()}
	if time.Since(c.observedAt) < health.SuccessLifetime {
		results[api.CheckBackup] = c.backups
	}
	return results, c.observed
}

// recordHealth adds an observation of all charts to the evidence. A trial does not blame the application for a lost
// node, but the site needs its pods whatever the cause.
func (c *Controller) recordHealth(o observation) {
	r := health.ResultOf()
	var app health.Application
	for _, chart := range o.charts {
		for _, object := range chart.objects {
			if w, isWorkload := workloadOf(object); isWorkload {
				app.Workloads = append(app.Workloads, w)
			}
			app.Ports = append(app.Ports, object.Ports...)
			crashing := slices.IndexFunc(object.Pods, func(p workloads.Pod) bool {
				return p.KeepsCrashing && p.IsFlapping
			})
			switch {
			case crashing >= 0: // it is ready between its crashes
				r.Fail(object.Namespace+"/"+object.Name, c.unhealthy(podProblem(chart.name, object.Pods[crashing])))
			case c.attempt.isSettled && isReplacingPods(object):
			case object.NotReady != "":
				r.Fail(object.Namespace+"/"+object.Name, c.unhealthy(explainObject(chart.name, object)))
			}
		}
	}
	// A report has room for only so many ports, and the published ones matter most.
	slices.SortStableFunc(app.Ports, func(a, b netprobe.Port) int { return a.ClusterIP.Compare(b.ClusterIP) })
	c.mu.Lock()
	c.observedAt = time.Now()
	c.backups, app.LastBackup = checkBackups(o, c.observedAt)
	c.observed = app
	c.mu.Unlock()
	c.record(r)
}

func (c *Controller) record(r health.Result) {
	c.Evidence.Record(r)
	if state := c.Evidence.Result().State; state != c.announced {
		c.announced = state
		c.Changed()
	}
}

// unhealthy quotes a problem, whose own severity is meant for a trial.
func (c *Controller) unhealthy(problem condition.Condition) condition.Condition {
	return condition.ApplicationUnhealthy.New("version", c.attempt.assessor.version, "reason", problem.Report(nil).Message)
}

// explainObject returns why an object is not ready, preferably as the state of a pod.
func explainObject(chart string, object workloads.Object) condition.Condition {
	if pod := object.UnreadyPod(); pod.NotReady != "" {
		return podProblem(chart, pod)
	}
	return objectProblem(chart, object)
}

func workloadOf(object workloads.Object) (api.Workload, bool) {
	w := api.Workload{Kind: object.Kind, Namespace: object.Namespace, Name: object.Name, Wanted: object.Wanted}
	pods := object.Pods
	if !object.IsWorkload {
		pods = object.OwnedPods
		w.Wanted = max(w.Wanted, len(pods))
	}
	for _, pod := range pods {
		if pod.NotReady == "" && !pod.Terminating {
			w.Ready++
		}
	}
	return w, object.IsWorkload || len(pods) > 0
}

// isReplacingPods reports whether a workload serves, and lacks only pods that a rolling update or an autoscaler has just
// started or stopped.
func isReplacingPods(object workloads.Object) bool {
	isChanging := func(p workloads.Pod) bool {
		if p.NotReady == "" {
			return p.Terminating
		}
		return p.IsNew
	}
	others := slices.DeleteFunc(slices.Clone(object.Pods), isChanging)
	isUnready := func(p workloads.Pod) bool { return p.NotReady != "" }
	return len(others) > 0 && len(others) < len(object.Pods) && !slices.ContainsFunc(others, isUnready)
}

// monitor follows an application after its trial. It rolls nothing back.
func (c *Controller) monitor(ctx context.Context, s *site.Snapshot, o observation) error {
	a := &c.attempt
	a.nextStep = time.Now().Add(c.Evidence.Pause() - stepInterval) // the loop's next tick is then in time
	isReady := c.Evidence.Latest().State == api.CheckPassing
	a.isSettled = a.isSettled || isReady
	if a.downFor += o.elapsed; !c.isDown(ctx, s, o) {
		a.downFor = 0
	}
	if a.readyCount++; !isReady {
		a.readyCount = 0
	}
	if a.readyCount < recoveryThreshold || s.RolloutState.Application.RollbackProblem.IsZero() {
		return nil
	}
	if !c.probePorts(ctx, s, o).isReady() {
		return nil
	}
	return c.commit(ctx, s, rollout.RecoverApplication{Desired: s.RolloutState.DesiredApplication()})
}

// recoveryThreshold is how often in a row an application must be ready after a failed rollback. A crash-looping pod is
// ready from time to time.
const recoveryThreshold = 3

// awaitLateStart repeats a failed trial once the charts that it applied are ready.
func (c *Controller) awaitLateStart(ctx context.Context, s *site.Snapshot, releases map[helm.ID]helm.Release) error {
	a := &c.attempt
	a.nextStep = time.Now().Add(health.Interval)
	a.isSettled = true // no pod of a failed application is deleted
	isMissing := func(chart chart) bool { return !releases[chart.ID].Matches(chart.Chart) }
	o, err := c.observe(ctx, s, slices.DeleteFunc(slices.Clone(a.charts), isMissing))
	if err != nil || !o.isReady() {
		return err
	}
	return c.commit(ctx, s, rollout.RepeatTrial{})
}

// outageTime is how long an application must be down before a change skips the maintenance window.
const outageTime = 3 * time.Minute

func isWorking(p workloads.Pod) bool { return p.NotReady == "" && !p.IsFlapping }

// isDown reports whether a trial has nothing to interrupt: no workload has a working pod, or one has none and no published
// port answers. An outage during a node's absence does not count, because it ends without a change.
func (c *Controller) isDown(ctx context.Context, s *site.Snapshot, o observation) bool {
	var hasWorking, hasStopped bool
	var published []netprobe.Port
	for _, chart := range o.charts {
		for _, object := range chart.objects {
			if slices.ContainsFunc(object.Pods, isWorking) {
				hasWorking = true
			} else if isBroken(object) {
				hasStopped = true
			}
			published = append(published, object.Ports...)
		}
	}
	if !hasStopped || len(o.unavailable) > 0 {
		return false
	}
	if !hasWorking {
		return true
	}
	published = slices.DeleteFunc(published, func(p netprobe.Port) bool { return !p.IsPublished() })
	mayAnswer := func(p netprobe.Port) bool { return c.unanswered(ctx, s, p).IsZero() }
	return len(published) > 0 && !slices.ContainsFunc(published, mayAnswer)
}
