package application

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/workloads"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

const (
	// settleTime is how long a pod must be ready on a changed node. Without a readiness probe, one that crashes at once
	// is ready for a moment.
	settleTime = 10 * time.Second
	// The time between two observations while a node restarts or is about to, and otherwise.
	busyInterval, quietInterval = 3 * time.Second, 30 * time.Second
	// observationTimeout limits one observation, which delays the leases.
	observationTimeout = 10 * time.Second
)

// WorkloadTrial assesses a new OS image or configuration by the cluster's workloads, with the same assessor as for an
// application. It gives that assessor only the pods that say something about the change: those on changed nodes, of
// workloads that have worked without it.
//
// It keeps only timers, which a new coordinator starts again. It is not safe for concurrent use.
type WorkloadTrial struct {
	K3s     interface{ State() k3s.State }
	Cluster interface {
		ObserveWorkloads(context.Context) ([]workloads.Workload, error)
		ListRequests(context.Context) ([]workloads.Request, error)
	}
	Requester Requester
	// Deadline is how long a pod may take to become ready on a changed node.
	Deadline time.Duration

	term       time.Time
	subject    rollout.Subject
	watches    map[uint32]*watch // by the workload's key
	unreadable time.Duration     // for how long the observations have failed
	observedAt time.Time
	progress   string // the state of the leases at that time
	last       rollout.Assessment
}

// watch holds the timers of one workload or request.
type watch struct {
	assessor
	// undecidedFor is how long it has had a problem that is no evidence against the change, and startingFor how long a
	// pod has been unready.
	undecidedFor, startingFor time.Duration
}

// Assess returns the assessment for the planner. It asks Kubernetes only while a change is due or on trial.
func (t *WorkloadTrial) Assess(ctx context.Context, s *site.Snapshot, in rollout.Input) rollout.Assessment {
	trial, isDue := in.TrialToAssess()
	if trial.Subject != t.subject || !t.term.Equal(s.LeaderSince) {
		*t = WorkloadTrial{
			K3s: t.K3s, Cluster: t.Cluster, Requester: t.Requester, Deadline: t.Deadline,
			term: s.LeaderSince, subject: trial.Subject, observedAt: time.Now(),
		}
	}
	// Without an API server no workload is known to work, and the change may be what repairs Kubernetes.
	if trial.IsZero() || (trial.Baseline == nil && !t.K3s.State().Serving) {
		return rollout.Assessment{}
	}
	interval, elapsed, progress := quietInterval, time.Since(t.observedAt), progressOf(in, isDue)
	if isBusy := isDue || len(in.State.Leases) > 0; isBusy || !t.last.Wait.IsZero() {
		interval = busyInterval
	}
	if elapsed < interval && progress == t.progress {
		return t.last
	}
	t.observedAt, t.progress, elapsed = time.Now(), progress, min(elapsed, quietInterval)
	observed, requests, err := t.observe(ctx, s)
	if err != nil {
		t.last = rollout.Assessment{Working: trial.Baseline, LastPods: t.last.LastPods}
		if t.unreadable += elapsed; t.unreadable < in.DrainTimeout.Limit() {
			t.last.Wait = condition.WaitingForWorkload.New("workload", "the cluster's workloads", "reason", err)
		}
		return t.last
	}
	for _, w := range observed {
		distrustStalePods(s, []workloads.Object{w.Object})
	}
	t.unreadable = 0
	t.last = t.assess(newCluster(in, trial), observed, elapsed, requests...)
	return t.last
}

// progressOf changes whenever the planner could take a step, which needs an observation that is newer than its cause.
func progressOf(in rollout.Input, isDue bool) string {
	progress := fmt.Sprint(isDue, in.State.Leases)
	for _, m := range in.Machines {
		if in.State.Leases[m.ID].Fence != 0 {
			progress += fmt.Sprint(m.DrainedFence, m.CompletedFence, m.HealthyFor)
		}
	}
	return progress
}

// cluster is the state of the nodes during a trial. Its maps hold their IDs by their names in Kubernetes.
type cluster struct {
	rollout.Trial

	ids map[string]string
	// changed nodes are online with the change. Those that are also starting are not healthy yet.
	changed, starting map[string]string
	// away nodes run no pods for now, because they are offline or have a lease and have yet to return from it.
	away map[string]string
	// isRestarting means that a lease explains one of them.
	isRestarting bool
	// hasNewAddons means that the masters have the change, and so have installed its add-ons on all nodes.
	hasNewAddons bool
	// patience limits the wait for a workload that gives no evidence.
	patience time.Duration
}

func newCluster(in rollout.Input, trial rollout.Trial) cluster {
	c := cluster{
		Trial: trial, patience: in.DrainTimeout.Limit(), hasNewAddons: !trial.IsLate,
		ids: map[string]string{}, changed: map[string]string{}, starting: map[string]string{}, away: map[string]string{},
	}
	for _, m := range in.Machines {
		c.ids[m.Name] = m.ID
		hasLease := in.State.Leases[m.ID].Fence != 0
		isAssessed := m.Alive && (hasLease || !trial.IsLate) // the others have proved the change long ago
		hasChange := isAssessed && in.HasChange(trial, m)
		isReady := hasChange && m.HealthyFor > 0
		if hasChange {
			c.changed[m.Name] = m.ID
		}
		if hasChange && !isReady {
			c.starting[m.Name] = m.ID
		}
		if !m.Alive || (hasLease && !isReady) {
			c.away[m.Name] = m.ID
			c.isRestarting = c.isRestarting || hasLease
		}
		if m.Master && !isReady {
			c.hasNewAddons = false
		}
	}
	return c
}

func isWorking(p workloads.Pod) bool { return p.NotReady == "" && !p.IsFlapping }

func isRecovering(p workloads.Pod) bool { return p.NotReady == "" && p.IsFlapping }

func isFailing(p workloads.Pod) bool { return p.IsFlapping || p.LacksImage }

// awaitsNode reports whether a node that is away explains why a pod does not work.
func (c cluster) awaitsNode(p workloads.Pod) bool {
	return c.away[p.Node] != "" || (p.Node == "" && len(c.away) > 0)
}

// isDisplaced reports whether a workload is down because a node is away. Other workloads may fail without it.
func (c cluster) isDisplaced(w workloads.Workload) bool {
	return slices.ContainsFunc(w.Pods, c.awaitsNode) && !slices.ContainsFunc(w.Pods, isWorking)
}

// worksWithoutChange reports whether a workload belongs in the baseline. A pod that an autoscaler has just added is no
// reason to leave it out.
func (c cluster) worksWithoutChange(w workloads.Workload) bool {
	isProof := func(p workloads.Pod) bool { return isWorking(p) && (c.Baseline == nil || c.changed[p.Node] == "") }
	isBroken := func(p workloads.Pod) bool { return !isWorking(p) && !p.IsNew && !c.awaitsNode(p) }
	isAbsentAddon := w.IsAddon && w.Wanted == 0 && w.NotReady == ""
	if w.IsUpdating || slices.ContainsFunc(w.Pods, isBroken) {
		return false
	}
	return isAbsentAddon || slices.ContainsFunc(w.Pods, isProof)
}

// evidence is what a workload says about the change at one moment.
type evidence struct {
	// object has the pods that the change may have affected. It is not ready if one of them is not.
	object workloads.Object
	// isUnready is false if the object is only suspect, because a pod that is ready has crashed just before.
	isUnready bool
	// node is the ID of the changed node that its problem points to.
	node string
	// doubt is why another of its pods does not work. isShared means that this pod is on a node without the change.
	doubt    string
	isShared bool
}

func (c cluster) evidenceOf(w workloads.Workload) (e evidence) {
	isTouched := w.IsAddon && c.hasNewAddons
	isComplete := true
	isDown := len(c.changed) > 0 && !slices.ContainsFunc(w.Pods, isWorking)
	for _, p := range w.Pods {
		isReady := p.NotReady == ""
		if p.IsFlapping {
			p.NotReady = fmt.Sprintf("it keeps crashing (last exit: %s)", p.LastExit)
		}
		// If all nodes are there and none can run it, the change may have cost one a device or a label.
		fitsNowhere := p.Node == "" && isDown
		isTried := fitsNowhere || (c.changed[p.Node] != "" && !p.LacksImage)
		switch problem := "pod " + p.Name + ": " + p.NotReady; {
		case c.awaitsNode(p) && c.starting[p.Node] == "":
			isComplete = false
		case isTried || isTouched:
			e.object.Pods = append(e.object.Pods, p)
			e.isUnready = e.isUnready || !isReady
			if p.NotReady != "" && (e.node == "" || p.IsFlapping) {
				e.object.NotReady, e.node = problem, cmp.Or(c.changed[p.Node], first(c.changed))
			}
		case p.NotReady != "":
			e.doubt = problem
			e.isShared = e.isShared || (p.Node != "" && !p.LacksImage)
		}
	}
	var problem string
	if isComplete && len(w.Pods) < w.Wanted {
		problem = fmt.Sprintf("%d of its %d pods exist", len(w.Pods), w.Wanted)
	}
	switch {
	case e.node != "" || !isComplete:
	case isTouched:
		e.object.NotReady, e.node, e.isUnready = w.NotReady, first(c.changed), w.NotReady != ""
	case len(w.Pods) == 0 && len(c.changed) > 0: // the change may keep pods from being created
		e.object.NotReady, e.node, e.isUnready = problem, first(c.changed), problem != ""
	default:
		e.doubt = cmp.Or(e.doubt, problem)
	}
	return e
}

// assess adds an observation. It has no I/O and no clock.
func (t *WorkloadTrial) assess(
	c cluster, observed []workloads.Workload, elapsed time.Duration, requests ...request,
) (a rollout.Assessment) {
	before := t.watches
	t.watches = map[uint32]*watch{}
	isInBaseline := func(w workloads.Workload) bool { return slices.Contains(c.Baseline, w.Version) }
	var isDisplaced, isStarting, isShared bool
	for i, w := range observed {
		w.Pods = slices.DeleteFunc(w.Pods, func(p workloads.Pod) bool { return p.Terminating })
		observed[i] = w
		watch := cmp.Or(before[w.Version], &watch{})
		watch.criteria = criteria{deadline: t.Deadline, soak: settleTime, failsFast: true}
		t.watches[w.Version] = watch
		if isInBaseline(w) {
			isDisplaced = isDisplaced || c.isDisplaced(w)
			isStarting = isStarting || slices.ContainsFunc(w.Pods, func(p workloads.Pod) bool {
				isLooping := isFailing(p) || watch.crashes[p.UID] >= loopCrashes // also just after a long back-off
				return p.NotReady != "" && !isLooping && !c.awaitsNode(p)
			})
		}
	}
	for _, w := range observed {
		watch := t.watches[w.Version]
		var doubt string
		if isInBaseline(w) && w.IsWorkload {
			e := c.evidenceOf(w)
			isShared = isShared || e.isShared
			o := observation{
				charts:      []chartState{{objects: []workloads.Object{e.object}}},
				unavailable: c.startingUnder(e), isExplained: true,
			}
			switch {
			case isDisplaced && c.isRestarting: // waiting would only prolong the outage
				watch.assess(o) // it counts the crashes, and no time
			case (isDisplaced || e.isShared) && e.object.NotReady != "":
				watch.assess(o)
				doubt = cmp.Or(e.doubt, e.object.NotReady)
			default:
				o.isExplained, o.elapsed = isStarting, elapsed
				watch.addVerdict(&a, w, e, o)
				doubt = e.doubt
			}
		}
		if c.isDisplaced(w) && isInBaseline(w) && !c.isRestarting {
			doubt = "it needs a node that is unreachable"
		}
		if c.Baseline == nil && w.IsWorkload && slices.ContainsFunc(w.Pods, isRecovering) {
			doubt = "a pod has only just restarted" // it may yet belong in the baseline
		}
		if node, problem := watch.lastPods(c, w, elapsed); node != "" {
			if a.LastPods == nil {
				a.LastPods = map[string]condition.Condition{}
			}
			a.LastPods[node] = condition.LastReadyPod.New("workload", w, "node", node, "reason", problem)
			doubt = cmp.Or(doubt, problem)
		}
		if watch.undecidedFor += elapsed; doubt == "" {
			watch.undecidedFor = 0
		}
		isGivenUp := watch.undecidedFor >= c.patience
		if doubt != "" && !isGivenUp {
			a.Wait = condition.First(a.Wait, condition.WaitingForWorkload.New("workload", w, "reason", doubt))
		}
		if (isInBaseline(w) && !isGivenUp) || c.worksWithoutChange(w) {
			a.Working = append(a.Working, w.Version)
		}
	}
	for _, r := range requests {
		t.watches[r.Version] = cmp.Or(before[r.Version], &watch{})
		t.watches[r.Version].assessRequest(&a, c, r, isDisplaced || isStarting || isShared, elapsed)
	}
	return a
}

// startingUnder returns the starting nodes that the evidence comes from. Their boot assessment takes precedence.
func (c cluster) startingUnder(e evidence) map[string]string {
	nodes := map[string]string{}
	for _, p := range e.object.Pods {
		if id := c.starting[p.Node]; id != "" {
			nodes[p.Node] = id
		}
	}
	return nodes
}

// addVerdict gives the evidence to the assessor, and adds its verdict to the assessment.
func (w *watch) addVerdict(a *rollout.Assessment, workload workloads.Workload, e evidence, o observation) {
	reason := cmp.Or(e.object.NotReady, "its pods have only just become ready")
	switch verdict, _ := w.assess(o); {
	case verdict == passed: // the trial goes on, and a later problem gets the whole deadline
		w.assessor = assessor{wasHealthy: true, soaked: w.soak, restarts: w.restarts}
	case verdict == failed && e.isUnready:
		a.Failure = condition.WorkloadBroken.New("workload", workload, "node", e.node, "reason", reason)
		a.FailedOn = e.node
	case len(o.unavailable) == 0 && (len(e.object.Pods) > 0 || e.object.NotReady != ""):
		a.Wait = condition.First(a.Wait, condition.WaitingForWorkload.New("workload", workload, "reason", reason))
	}
}

// lastPods returns the ID of the only node with working pods of a workload, and why a pod on another node does not work.
// It returns "" unless that pod crashes, cannot pull its image or is slow: a drain evicts the last pod after half of its
// timeout. The pods of a DaemonSet do not replace each other.
func (w *watch) lastPods(c cluster, workload workloads.Workload, elapsed time.Duration) (node, problem string) {
	working := map[string]string{}
	var replacement workloads.Pod
	for _, p := range workload.Pods {
		switch {
		case isWorking(p):
			working[p.Node] = c.ids[p.Node]
		case p.Node != "" && !c.awaitsNode(p) && !isFailing(replacement):
			replacement = p
		}
	}
	if w.startingFor += elapsed; replacement.Name == "" {
		w.startingFor = 0
	}
	isOnTrial := c.changed[replacement.Node] != "" && slices.Contains(c.Baseline, workload.Version)
	isSlow := isOnTrial && w.startingFor >= c.patience/4
	isReplaceable := workload.IsWorkload && workload.Kind != "DaemonSet" && len(c.ids) > 1
	isAtRisk := isFailing(replacement) || isSlow
	if !isReplaceable || len(working) != 1 || !isAtRisk {
		return "", ""
	}
	return first(working), "pod " + replacement.Name + ": " + cmp.Or(replacement.NotReady, "it keeps crashing")
}
