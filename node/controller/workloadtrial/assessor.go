package workloadtrial

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/workloads"
	"github.com/muster-edge/muster/node/controller/checks"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

const (
	// The time between two observations while a node restarts or is about to, and otherwise.
	busyInterval, quietInterval = 3 * time.Second, 30 * time.Second
	// restFactor is how many times as long as an observation took the next one waits, which spares a large cluster.
	restFactor = 4
	// observationTimeout limits one observation, which delays the leases.
	observationTimeout = 30 * time.Second
)

// Assessor observes the cluster's workloads during a change. It is not safe for concurrent use.
type Assessor struct {
	K3s     interface{ State() k3s.State }
	Cluster interface {
		ObserveWorkloads(context.Context) ([]workloads.Workload, error)
		ListRequests(context.Context) ([]workloads.Request, error)
	}
	Requester checks.Sender
	// Deadline is how long a pod may take to become ready on a changed node.
	Deadline time.Duration

	trial, experiment observer
}

// observer paces the observations of one trial.
type observer struct {
	rule
	subject rollout.Subject
	term    time.Time

	observedAt time.Time
	took       time.Duration // to list the workloads
	progress   string        // see progressOf
	last       rollout.Assessment
}

// Assess returns the assessment for the planner. It asks Kubernetes only while a change is due or on trial, and after a
// rollback until it has a conclusion.
func (a *Assessor) Assess(ctx context.Context, s *site.Snapshot, in rollout.Input) rollout.Assessment {
	trial, isDue := in.TrialToAssess()
	// Without any API server no workload is known to work, and the change may be what repairs Kubernetes.
	isServing := a.K3s.State().Serving || hasServingMaster(s, in)
	if trial.Baseline == nil && !isServing {
		trial = rollout.Trial{}
	}
	if o, isNew := a.observe(ctx, s, &a.trial, trial, progressOf(in, isDue)); isNew {
		o.isServing = isServing
		a.trial.last = a.trial.assess(newCluster(in, trial, bootsOf(s, in)), trial, o, in.State.SkipsGates)
	}
	suspect := in.SuspectToAssess()
	if o, isNew := a.observe(ctx, s, &a.experiment, suspect, "rolled back"); isNew {
		a.experiment.last.Conclusion = a.experiment.conclude(newCluster(in, suspect, bootsOf(s, in)), suspect, in.State.Suspect, o)
	}
	result := a.trial.last
	result.Conclusion = a.experiment.last.Conclusion
	return result
}

// progressOf changes whenever the planner could take a step, which needs an observation that is newer than its cause. It
// is empty while no node restarts or is about to.
func progressOf(in rollout.Input, isDue bool) string {
	if !isDue && len(in.State.Leases) == 0 {
		return ""
	}
	progress := fmt.Sprint(isDue, in.State.Leases, in.State.SkipsGates)
	for _, m := range in.Machines {
		if in.State.Leases[m.ID].Fence != 0 {
			progress += fmt.Sprint(m.DrainedFence, m.CompletedFence, m.HealthyFor)
		}
	}
	return progress
}

// observe returns a new observation if the trial needs one.
func (a *Assessor) observe(
	ctx context.Context, s *site.Snapshot, by *observer, trial rollout.Trial, progress string,
) (o observation, isNew bool) {
	if trial.Subject != by.subject || !by.term.Equal(s.LeaderSince) {
		*by = observer{rule: rule{deadline: a.Deadline}, subject: trial.Subject, term: s.LeaderSince}
	}
	interval := quietInterval
	if isBusy := progress != "" || !by.last.Wait.IsZero(); isBusy && !by.last.IsStalled {
		interval = min(max(busyInterval, restFactor*by.took), quietInterval)
	}
	o.elapsed = time.Since(by.observedAt)
	if trial.IsZero() || (o.elapsed < interval && progress == by.progress) {
		return o, false
	}
	by.observedAt = time.Now()
	by.progress = progress
	o.elapsed = min(o.elapsed, 2*quietInterval) // the rest of a longer gap was not observed

	listing, cancel := context.WithTimeout(ctx, observationTimeout)
	defer cancel()
	var declared []workloads.Request
	if o.workloads, o.err = a.Cluster.ObserveWorkloads(listing); o.err == nil {
		declared, o.err = a.Cluster.ListRequests(listing)
	}
	if o.err != nil && !a.K3s.State().Serving {
		o.err = fmt.Errorf("the coordinator's API server is down: %w", o.err)
	}
	by.took = time.Since(by.observedAt)
	for _, w := range o.workloads {
		checks.DistrustStalePods(s, w.Pods)
	}
	o.requests = checks.SendDeclared(ctx, s, a.Requester, declared)
	return o, true
}

// hasServingMaster reads the facts, because [rollout.Machine.Serving] is false for a master that has only just been seen.
func hasServingMaster(s *site.Snapshot, in rollout.Input) bool {
	return slices.ContainsFunc(in.Machines, func(m *rollout.Machine) bool {
		f, _ := s.Facts(roles.NodeID(m.ID))
		return m.Master && m.Alive && f.Kubernetes.Serving
	})
}

func bootsOf(s *site.Snapshot, in rollout.Input) map[string]time.Time {
	boots := map[string]time.Time{}
	for _, m := range in.Machines {
		f, _ := s.Facts(roles.NodeID(m.ID))
		boots[m.ID] = f.Kubernetes.AgentStartedAt
	}
	return boots
}
