package application

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/bundle/helm"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/internal/backoff"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/k3s/workloads"
	"github.com/muster-edge/muster/node/controller/checks"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

const (
	// stepInterval is the least time between two observations.
	stepInterval = 2 * time.Second
	// maxObservationGap is the most that one observation adds to the timers. The agent may have been frozen.
	maxObservationGap = 30 * time.Second
	// operatorTime is how long a chart must stay ready before the next is applied, if an operator has yet to report.
	operatorTime = 10 * time.Second
	// maxRepairSoak is enough to tell a repaired pod from one in a crash loop. A release may soak for hours.
	maxRepairSoak = time.Minute
	// maxHelmFailures is how often Helm may fail on a chart for an unknown reason. An API server that restarted in
	// between fails the first run of a good chart.
	maxHelmFailures = 3
	// minRetryDelay doubles with each failure of a chart, up to earlyRetryDelay before its deadline, and then up to
	// maxRetryDelay.
	minRetryDelay   = 5 * time.Second
	earlyRetryDelay = 20 * time.Second
	maxRetryDelay   = 5 * time.Minute
)

// goal identifies what the controller works towards. All timers start again when it changes.
type goal struct {
	term  time.Time // when this node became the coordinator
	epoch int       // of the cluster
	// mode and number are those of the rollout's attempt.
	mode   rollout.ApplicationMode
	number uint64
}

// isTrial reports whether the application or its values are new.
func (g goal) isTrial() bool { return g.mode == rollout.ModeTrial }

// isMonitoring reports whether the application and its values have been accepted, so that no verdict is due.
func (g goal) isMonitoring() bool { return g.mode == rollout.ModeInstalled }

// cause marks the releases that were changed for this goal, for any later coordinator.
func (g goal) cause() string { return fmt.Sprint("attempt-", g.number) }

// attempt is the progress towards a goal.
type attempt struct {
	goal     goal
	began    time.Time
	deadline time.Duration // the site's
	charts   []chart
	app      *bundle.Application
	// sensitive are the values that no message may quote.
	sensitive []string
	// leftOver are the releases that were not among the charts at the last step.
	leftOver []helm.ID
	assessor assessor
	// readyCount counts the consecutive observations in which the accepted application was ready.
	readyCount int
	// unusedValues names the site's values that match none of the charts.
	unusedValues condition.Condition

	isChecked bool // the charts render
	isSettled bool // the application has been ready since Helm last ran
	failures  map[helm.ID]failure
	// repaired is how many of the charts have been repaired since Helm last ran.
	repaired        int
	repairFailure   failure
	disksCheckedAt  time.Time
	hasSeenFullDisk bool
	// podNodes holds the nodes that have had one of the pods. hasPendingPod describes the last observation.
	podNodes      map[string]bool
	hasPendingPod bool
	// podCounts holds how many pods an object had when an outdated one was deleted.
	podCounts map[string]int
	// brokenFor is how long the baseline has been observed.
	brokenFor time.Duration
	// downFor is how long the accepted application has served no client.
	downFor time.Duration
	// readyFor is how long the charts before the next one have been ready.
	readyFor time.Duration

	conditions   condition.List // of the last step
	nextStep     time.Time
	lastObserved time.Time // zero after an interruption
}

// pause keeps the time until the next observation from being counted, and makes that observation due.
func (a *attempt) pause() {
	a.lastObserved = time.Time{}
	a.nextStep = time.Time{}
	a.downFor = 0
}

// failure describes Helm's consecutive failures on one chart.
type failure struct {
	count   int
	since   time.Time     // of the first
	lasted  time.Duration // from the start of the first to the end of the last
	spent   time.Duration // by Helm
	retryAt time.Time
	kind    helm.FailureKind // of the last
	reason  condition.Condition
}

// settings names the key of bundle.yaml that avoids a failure.
var settings = map[helm.FailureKind]string{
	helm.NeedsReplace: "replace", helm.NeedsAdopt: "adopt", helm.NeedsClientSideApply: "client_side_apply",
}

// add counts a run of Helm that began at start.
func (f failure) add(err *helm.ChartError, start time.Time, deadline time.Duration) failure {
	f.kind, f.reason = err.Kind, condition.ChartFailed.New("chart", err.Chart, "error", err.Message)
	if setting := settings[err.Kind]; setting != "" {
		f.reason = condition.ChartNeedsSetting.New("chart", err.Chart, "setting", setting, "error", err.Message)
	}
	if f.count == 0 {
		f.since = start
	}
	f.lasted = time.Since(f.since)
	retry := backoff.Policy{Min: minRetryDelay, Max: maxRetryDelay}
	if f.lasted < deadline {
		retry.Max = earlyRetryDelay
	}
	f.count, f.spent = f.count+1, f.spent+time.Since(start)
	f.retryAt = time.Now().Add(retry.Delay(f.count))
	return f
}

// isFinal reports whether the failures end a trial or a rollback. An unavailable node may run something that the chart
// needs, so Helm is then retried for as long as a pod may take to start elsewhere. The time since the last run
// does not count, because the cause may have gone.
func (f failure) isFinal(deadline time.Duration, isNodeUnavailable bool) bool {
	switch {
	case f.count == 0:
		return false
	case f.kind.IsDefinite():
		return true
	case f.kind == helm.Pending:
		return f.lasted >= deadline
	case isNodeUnavailable && f.lasted < deadline:
		return false
	}
	return f.count >= maxHelmFailures || f.spent >= deadline
}

func (c *Controller) newAttempt(s *site.Snapshot, g goal, app *bundle.Application, values config.ChartValues) attempt {
	a := attempt{
		goal: g, began: time.Now(), deadline: c.Deadline, failures: map[helm.ID]failure{}, podNodes: map[string]bool{},
		app: app, charts: c.charts(app, values), sensitive: c.allValues(s), unusedValues: unusedValues(app, values),
		podCounts: map[string]int{},
	}
	a.assessor.version, a.assessor.deadline = s.RolloutState.DesiredApplication().Version, c.Deadline
	a.assessor.mustEnd = g.mode == rollout.ModeRollback
	if s.RolloutState.Application.IsRepair {
		a.assessor.soak = min(s.Settings.Strategy.Soak, maxRepairSoak)
	}
	if g.isTrial() {
		a.assessor.soak = s.Settings.Strategy.Soak
		// A new site has nothing to return to, and its pods may crash until K3s's add-ons run.
		a.assessor.failsFast = !s.RolloutState.Application.Good.IsZero()
	}
	return a
}

// step makes the next change to the releases, or assesses the application.
func (c *Controller) step(ctx context.Context, s *site.Snapshot) (condition.List, error) {
	a, state := &c.attempt, s.RolloutState.Application
	releases, err := c.Helm.Releases(ctx)
	if err != nil {
		return nil, err
	}
	if a.goal.mode == rollout.ModeFailed {
		return nil, c.awaitLateStart(ctx, s, releases)
	}
	if a.goal.isTrial() && !state.Baseline.IsRecorded {
		return nil, c.recordBaseline(ctx, s)
	}
	if a.goal.isTrial() && time.Since(a.disksCheckedAt) >= diskCheckInterval {
		if _, err := c.findFullDisk(ctx, s); err != nil {
			return nil, err
		}
	}
	matches := func(chart chart) bool { return releases[chart.ID].Matches(chart.Chart) }
	// Removals come first, because a failed version's webhook may refuse the other changes.
	changes := a.removals(state, releases)
	for _, orphan := range c.changedOrphans(s, releases) {
		if !matches(orphan) && !hasChart(changes, orphan.ID) {
			changes = append(changes, orphan)
		}
	}
	if !a.goal.isTrial() {
		changes = append(changes, slices.DeleteFunc(slices.Clone(a.charts), matches)...)
	}
	// One that fails does not hold up the others, and none is waited for until it is ready.
	for _, chart := range changes {
		if !time.Now().Before(a.failures[chart.ID].retryAt) {
			return c.apply(ctx, s, chart)
		}
	}
	if !a.goal.isTrial() && len(changes) > 0 {
		return c.awaitRetry(ctx, s, changes)
	}
	next := slices.IndexFunc(a.charts, func(chart chart) bool { return !matches(chart) })
	if next < 0 {
		next = len(a.charts)
	}
	if !a.goal.isMonitoring() && a.repaired < next {
		if conditions, err := c.repair(ctx, s, next); a.repaired < next {
			return conditions, err
		}
	}
	if next < len(a.charts) {
		return c.advanceTrial(ctx, s, releases, next)
	}
	return c.assess(ctx, s, releases)
}

// repair makes the cluster match the first n charts, which are installed. A later chart may need them.
func (c *Controller) repair(ctx context.Context, s *site.Snapshot, n int) (condition.List, error) {
	a, start := &c.attempt, time.Now()
	if err := c.Quorum.Sync(ctx); err != nil || !c.isWanted(a.goal) {
		return nil, err
	}
	err := c.whileWanted(ctx, a.goal, func(ctx context.Context) error { return c.Helm.Repair(ctx, helmCharts(a.charts[:n])) })
	switch refused, isRefused := errors.AsType[*helm.ChartError](err); {
	case errors.Is(err, errUnwanted):
		return nil, nil
	case isRefused:
		if a.repairFailure = a.repairFailure.add(refused, start, a.deadline); a.repairFailure.isFinal(a.deadline, false) {
			return c.conclude(ctx, s, failed, a.repairFailure.reason)
		}
		return a.repairFailure.reason.List(), nil
	case err != nil:
		return nil, fmt.Errorf("restore the application's objects: %w", err)
	}
	a.repaired = n
	return nil, nil
}

// assess observes an application whose charts are all installed.
func (c *Controller) assess(ctx context.Context, s *site.Snapshot, releases map[helm.ID]helm.Release) (condition.List, error) {
	a := &c.attempt
	o, err := c.observe(ctx, s, a.charts)
	if err != nil {
		return nil, err
	}
	a.leftOver = a.others(releases)
	notes := slices.Concat(a.orphans().List(), a.unusedValues.List(), missingImages(a.app, o).List())
	c.recordHealth(o)
	if a.goal.isMonitoring() {
		return notes, errors.Join(c.recordEarlyBaseline(ctx, s, o), c.monitor(ctx, s, o))
	}
	o = c.withoutBaseline(s, o, releases)
	if err := c.requireRestarts(ctx, o); err != nil {
		return nil, err
	}
	result, reason := a.assessor.assess(c.probePorts(ctx, s, o))
	conditions, err := c.conclude(ctx, s, result, reason)
	return append(conditions, notes...), err
}

// advanceTrial applies the chart at index next, once the charts that the trial has changed before it are ready.
func (c *Controller) advanceTrial(
	ctx context.Context, s *site.Snapshot, releases map[helm.ID]helm.Release, next int,
) (condition.List, error) {
	a := &c.attempt
	// The add-ons cannot start before a chart has brought the CNI. The charts after that one wait for them.
	if own, _ := s.Facts(s.Self); !a.isChecked && !own.Kubernetes.AwaitsFirstCNI {
		if time.Since(a.began) < a.deadline && c.awaitsAddons(ctx, s) {
			return condition.TypeRolloutProgressing.Pending(
				"Waiting for K3s's add-ons, such as CoreDNS and Traefik, to become ready.").List(), nil
		}
		if reason, err := c.check(ctx, a.charts); err != nil {
			return nil, err
		} else if !reason.IsZero() {
			return c.conclude(ctx, s, failed, reason)
		}
		a.isChecked = true
	}
	// An unchanged chart is not waited for: a later one may be what repairs it.
	isUnchanged := func(chart chart) bool { return releases[chart.ID].Cause != a.goal.cause() }
	o, err := c.observe(ctx, s, slices.DeleteFunc(slices.Clone(a.charts[:next]), isUnchanged))
	if err != nil {
		return nil, err
	}
	o = c.withoutBaseline(s, o, releases)
	if !o.isReady() {
		a.readyFor = 0
		result, reason := a.assessor.assess(o)
		return c.conclude(ctx, s, result, reason)
	}
	a.readyFor += o.elapsed
	if reason := o.findUnconfirmed(); !reason.IsZero() && a.readyFor < operatorTime {
		return reason.List(), nil
	}
	chart := a.charts[next]
	if f := a.failures[chart.ID]; f.isFinal(chart.deadline, len(o.unavailable) > 0) {
		return c.conclude(ctx, s, failed, f.reason)
	} else if time.Now().Before(f.retryAt) {
		return f.reason.List(), nil
	}
	return c.apply(ctx, s, chart)
}

// awaitRetry reports the changes that have failed outside a trial. It gives up when the failures of all are final.
func (c *Controller) awaitRetry(ctx context.Context, s *site.Snapshot, changes []chart) (condition.List, error) {
	a := &c.attempt
	o, err := c.observe(ctx, s, a.charts) // deletes stuck pods
	if err != nil {
		return nil, err
	}
	mayStillWork := func(chart chart) bool {
		f := a.failures[chart.ID] // even a definite failure may be caused by a chart that is restored later
		return f.count < maxHelmFailures || !f.isFinal(chart.deadline, len(o.unavailable) > 0)
	}
	reason := a.failures[changes[0].ID].reason
	if slices.ContainsFunc(changes, mayStillWork) {
		return reason.List(), nil
	}
	return c.conclude(ctx, s, failed, reason)
}

// apply applies or uninstalls one chart. It first returns once without doing so, so that the status shows the run.
func (c *Controller) apply(ctx context.Context, s *site.Snapshot, chart chart) (condition.List, error) {
	a := &c.attempt
	progress := condition.ChartApplying.New("chart", chart.Name, "version", a.assessor.version)
	if chart.isRemoval {
		progress = condition.TypeRolloutProgressing.Pending(
			"The release {chart}, which is not part of {version}, is being uninstalled.",
			"chart", chart.Name, "version", a.assessor.version)
	}
	a.nextStep = time.Time{}
	defer c.Changed()
	if !progress.Equal(condition.First(a.conditions...)) {
		return progress.List(), nil
	}
	// A coordinator that was frozen or partitioned must not act on its snapshot.
	if err := c.Quorum.Sync(ctx); err != nil || !c.isWanted(a.goal) {
		return nil, err
	}
	if chart.isRemoval {
		c.Log.Info("uninstalling a release", "release", chart.ID.String(), "version", a.assessor.version)
	} else {
		c.Log.Info("applying a chart", "release", chart.ID.String(), "version", a.assessor.version)
	}
	chart.Sensitive = a.sensitive
	if !a.goal.isMonitoring() {
		c.Evidence.Discard() // it is about another version
		c.record(health.Result{})
	}
	start := time.Now()
	err := c.whileWanted(ctx, a.goal, func(ctx context.Context) error {
		if chart.isRemoval {
			return c.Helm.Uninstall(ctx, chart.Chart)
		}
		return c.Helm.Apply(ctx, chart.Chart, a.options(s.RolloutState.Application, chart))
	})
	a.isSettled, a.lastObserved = false, time.Time{}
	a.repaired = 0
	if refused, ok := errors.AsType[*helm.ChartError](err); ok {
		a.failures[chart.ID] = a.failures[chart.ID].add(refused, start, chart.deadline)
		return a.failures[chart.ID].reason.List(), nil
	}
	if errors.Is(err, errUnwanted) {
		c.interrupted = chart.ID
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("change release %s: %w", chart.ID, err)
	}
	delete(a.failures, chart.ID)
	a.assessor, a.readyFor = assessor{criteria: a.assessor.criteria}, 0
	return nil, nil
}

func (a *attempt) options(state rollout.ApplicationState, chart chart) helm.Options {
	opts := helm.Options{Cause: a.goal.cause(), Timeout: chart.deadline, KeepCRDs: state.RolledBack}
	switch {
	case chart.isOrphan:
		opts.Restore, opts.KeepCRDs = true, true
	case state.Mode == rollout.ModeTrial:
		opts.Trial = state.Attempt
	default:
		opts.Restore = true
	}
	return opts
}

// errUnwanted means that the goal changed, or another node became the coordinator, during a run of Helm.
var errUnwanted = errors.New("the run is no longer wanted")

// whileWanted calls run, and cancels its context when the goal is no longer wanted. A hook can take many minutes.
func (c *Controller) whileWanted(ctx context.Context, g goal, run func(context.Context) error) error {
	runCtx, cancel := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	watcher.Go(func() {
		defer cancel()
		for process.Sleep(runCtx, time.Second) == nil && c.isWanted(g) {
		}
	})
	err := run(runCtx)
	cancel()
	watcher.Wait()
	if !c.isWanted(g) {
		return errUnwanted
	}
	return err
}

// isWanted reports whether the latest snapshot still has the goal.
func (c *Controller) isWanted(g goal) bool {
	s, err := c.Site.Snapshot()
	if err != nil {
		return false
	}
	return s.LeaderSince.Equal(g.term) && s.RolloutState.Application.Attempt == g.number
}

// observe returns the state of the charts' objects. Until the application has settled, it also deletes the pods that
// block a StatefulSet's update.
func (c *Controller) observe(ctx context.Context, s *site.Snapshot, charts []chart) (observation, error) {
	o := observation{unavailable: map[string]string{}}
	for _, m := range s.Rollout(time.Now()).Machines {
		if _, hasLease := s.RolloutState.Leases[m.ID]; hasLease || !m.Alive {
			o.unavailable[m.Name] = m.ID
		}
	}
	for _, chart := range charts {
		chart.Sensitive = c.attempt.sensitive
		objects, err := c.Helm.Observe(ctx, chart.Chart)
		if err == nil && !c.attempt.isSettled {
			err = c.deleteStuckPods(ctx, objects, o.unavailable)
		}
		if err != nil {
			return o, fmt.Errorf("observe chart %s: %w", chart.Name, err)
		}
		for i, object := range objects {
			objects[i].NotReady = cmp.Or(checks.DistrustStalePods(s, object.Pods), object.NotReady)
		}
		o.charts = append(o.charts, chartState{
			name: chart.Name, id: chart.ID, objects: objects, timeout: chart.timeout,
		})
	}
	if c.attempt.goal.isTrial() || s.Rollout(time.Now()).NeedsEarlyBaseline() {
		var err error
		if o.declared, err = c.Cluster.ListRequests(ctx); err != nil {
			return o, fmt.Errorf("list the declared requests: %w", err)
		}
	}
	if last := c.attempt.lastObserved; !last.IsZero() {
		o.elapsed = min(time.Since(last), maxObservationGap)
	}
	c.attempt.lastObserved = time.Now()
	c.attempt.notePods(o)
	return o, nil
}

// deleteStuckPods spares the pods of unavailable nodes, which a failover or a drain has marked as not ready.
func (c *Controller) deleteStuckPods(
	ctx context.Context, objects []workloads.Object, unavailable map[string]string,
) error {
	for _, object := range objects {
		for _, pod := range object.Pods {
			if !pod.Stuck || unavailable[pod.Node] != "" {
				continue
			}
			c.Log.Info("deleting a pod that blocks its StatefulSet's update", "pod", pod.Namespace+"/"+pod.Name)
			if err := c.Cluster.DeletePod(ctx, pod); err != nil {
				return err
			}
		}
	}
	return nil
}

// conclude acts on a verdict, and returns what to report. A commit that loses a race is repeated by the next step.
func (c *Controller) conclude(
	ctx context.Context, s *site.Snapshot, result verdict, reason condition.Condition,
) (condition.List, error) {
	a, desired := &c.attempt, s.RolloutState.DesiredApplication()
	switch {
	case result == undecided:
		return reason.List(), nil
	case a.goal.isMonitoring(): // Helm cannot restore a chart
		c.record(health.ResultOf(c.unhealthy(reason)))
		a.nextStep = time.Now().Add(health.Interval)
		return reason.List(), nil
	case result == passed:
		return nil, c.pass(ctx, s)
	case a.goal.isTrial() && reason.Code != condition.ChartInvalid:
		if full, err := c.findFullDisk(ctx, s); err != nil || !full.IsZero() {
			return append(full.List(), reason.List()...), err
		}
		if a.hasSeenFullDisk && !s.RolloutState.Application.IsRepeated {
			return nil, c.commit(ctx, s, rollout.BeginTrial{Application: desired.Application})
		}
	}
	verdict := rollout.FailApplication{Desired: desired, Reason: reason, Undo: s.Settings.Strategy.UndoOnFailure}
	return reason.List(), c.commit(ctx, s, verdict)
}

// pass ends a rollback, or a trial once its objects and claims are recorded. A repair may have created claims too.
func (c *Controller) pass(ctx context.Context, s *site.Snapshot) error {
	state := s.RolloutState.Application
	trial := state.Attempt
	if state.IsRepair {
		trial = state.GoodAttempt
	}
	if g := c.attempt.goal; g.isTrial() || state.IsRepair {
		if err := c.Quorum.Sync(ctx); err != nil || !c.isWanted(g) {
			return err
		}
		for _, chart := range c.attempt.charts {
			if err := c.Helm.Accept(ctx, chart.Chart, trial, state.GoodAttempt, state.PreviousAttempt); err != nil {
				return fmt.Errorf("record the objects of chart %s: %w", chart.Name, err)
			}
		}
	}
	return c.commit(ctx, s, rollout.PassApplication{Desired: s.RolloutState.DesiredApplication(), Retained: c.retained(state)})
}
