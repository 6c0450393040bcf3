package application

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/bundle/helm"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/workloads"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/checks"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// Name is the name of the [Controller].
const Name = "application"

// coordinatorPeriod is the time between two runs on the coordinator.
const coordinatorPeriod = 5 * time.Second

// Controller applies the site's application with Helm on the coordinator, assesses it and rolls it back. It runs on every
// node, because a former coordinator must invalidate the release that it was changing.
type Controller struct {
	controller.Env

	Helm    Helm
	Cluster Cluster
	Bundles Bundles
	Secrets Secrets
	Nodes   Nodes
	K3s     interface{ State() k3s.State }
	// Site and Quorum tell whether a run of Helm is still wanted.
	Site   controller.SnapshotSource
	Quorum interface{ Sync(context.Context) error }
	// Deadline is how long a chart may take to become ready, unless the bundle sets its timeout.
	Deadline  time.Duration
	Requester checks.Sender
	// Evidence receives every observation of the whole application.
	Evidence *health.Evidence

	loaded    *bundle.Application // the last result of Bundles.Load
	attempt   attempt
	announced api.CheckState
	// interrupted is a release that Helm was changing when this node stopped being the coordinator.
	interrupted helm.ID

	mu         sync.Mutex
	checked    rollout.Pair // the last pair whose charts were rendered
	observed   health.Application
	backups    health.Result
	observedAt time.Time
}

// Helm manages the cluster's releases; *manifest.Client implements it.
type Helm interface {
	Releases(context.Context) (map[helm.ID]helm.Release, error)
	Check(context.Context, []helm.Chart) error
	Apply(context.Context, helm.Chart, helm.Options) error
	Repair(context.Context, []helm.Chart) error
	Accept(ctx context.Context, chart helm.Chart, trial uint64, keep ...uint64) error
	Uninstall(context.Context, helm.Chart) error
	Invalidate(context.Context, helm.ID) error
	Observe(context.Context, helm.Chart) ([]workloads.Object, error)
	OutdatedPods(ctx context.Context, namespace string) (uids []string, _ error)
}

// Cluster gives access to all workloads, whoever installed them; [workloads.Client] implements it.
type Cluster interface {
	ListRequests(context.Context) ([]workloads.Request, error)
	IsInstallingAddonCRDs(context.Context) (bool, error)
	DeletePod(context.Context, workloads.Pod) error
}

// Bundles is the node's bundle store; store.Store implements it.
type Bundles interface {
	// Load returns an application that is complete on this node.
	Load(digest string) (*bundle.Application, error)
	ChartPath(digest string, chart bundle.Chart) (string, error)
}

// Reconcile implements [controller.Reconciler].
func (c *Controller) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	conditions, err := c.reconcile(ctx, s)
	if errors.Is(err, member.ErrValuesPending) {
		conditions, err = condition.TypeRolloutProgressing.Pending(
			"The application is not applied until the coordinator can decrypt the site's values.").List(), nil
	}
	progress := condition.First(conditions...)
	if err != nil {
		progress = condition.ControllerFailed.New("controller", Name, "error", err)
	}
	if err != nil || progress.Code == condition.ValuesLost {
		c.record(health.ResultOf(progress.About(string(s.Self))))
	}
	isDown := err == nil && c.attempt.downFor >= outageTime
	result := controller.Result{Conditions: conditions, Facts: func(f *site.Facts) {
		f.Rollout.ApplicationProgress = progress
		f.Rollout.ApplicationDown = isDown
	}}
	if s.IsCoordinator() || c.interrupted != (helm.ID{}) {
		result.Next = coordinatorPeriod
	}
	return result, err
}

func (c *Controller) reconcile(ctx context.Context, s *site.Snapshot) (condition.List, error) {
	if c.interrupted != (helm.ID{}) && c.K3s.State().Serving {
		// If this node was frozen, Helm may have written objects after the next coordinator's.
		if err := c.Helm.Invalidate(ctx, c.interrupted); err != nil {
			return nil, err
		}
		c.interrupted = helm.ID{}
	}
	if !s.IsCoordinator() {
		c.attempt = attempt{}
		return nil, nil
	}
	if err := c.checkTarget(ctx, s); err != nil {
		return nil, err
	}
	desired := s.RolloutState.DesiredApplication()
	if s.RolloutState.AwaitsLateStart() && !s.RolloutState.IsPaused(time.Now()) {
		desired.Application = s.RolloutState.Application.Failed // it is only observed
	}
	if desired.IsZero() {
		return nil, nil
	}
	app, err := c.load(desired.Digest)
	if err != nil {
		return condition.TypeRolloutProgressing.Pending(
			"The coordinator cannot apply {version} until it has downloaded the bundle.",
			"version", desired.Version).List(), nil //nolint:nilerr // staging reports why
	}
	if g := (goal{term: s.LeaderSince, epoch: s.State.Epoch.N, mode: desired.Mode, number: desired.Attempt}); g != c.attempt.goal {
		values, err := c.Secrets.Values(s.View, desired.Values)
		if errors.Is(err, member.ErrValuesLost) {
			return c.reportLostValues(ctx, s)
		} else if err != nil {
			return nil, err
		}
		c.attempt = c.newAttempt(s, g, app, values)
	}
	if !c.K3s.State().Serving {
		c.attempt.pause()
		return nil, nil
	}
	if time.Now().Before(c.attempt.nextStep) {
		return c.attempt.conditions, nil
	}
	c.attempt.nextStep = time.Now().Add(stepInterval)
	if c.attempt.conditions, err = c.step(ctx, s); err != nil {
		c.attempt.pause()
	}
	return c.attempt.conditions, err
}

// reportLostValues also ends a rollback, which cannot wait for an admin.
func (c *Controller) reportLostValues(ctx context.Context, s *site.Snapshot) (_ condition.List, err error) {
	lost := condition.ValuesLost.New()
	if desired := s.RolloutState.DesiredApplication(); desired.Mode == rollout.ModeRollback {
		err = c.commit(ctx, s, rollout.FailApplication{Desired: desired, Reason: lost})
	}
	return lost.List(), err
}

func (c *Controller) load(digest string) (*bundle.Application, error) {
	if c.loaded == nil || c.loaded.Digest.String() != digest {
		app, err := c.Bundles.Load(digest)
		if err != nil {
			return nil, err
		}
		c.loaded = app
	}
	return c.loaded, nil
}

func chartNames(app *bundle.Application) (names []string) {
	for _, chart := range app.Charts {
		names = append(names, chart.Name)
	}
	return names
}

// chart is a release to apply or, with isRemoval, to uninstall.
type chart struct {
	helm.Chart

	// timeout is the bundle's for this chart, or zero. deadline is that, or else the site's.
	timeout, deadline time.Duration
	// isOrphan marks a chart of an earlier application.
	isOrphan, isRemoval bool
}

func (c *Controller) charts(app *bundle.Application, values config.ChartValues) (all []chart) {
	for _, b := range app.Charts {
		all = append(all, chart{
			Chart: helm.Chart{
				ID:      helm.ID{Namespace: b.Namespace, Name: b.Name},
				Archive: func() (string, error) { return c.Bundles.ChartPath(app.Digest.String(), b) },
				Digest:  b.Archive.Digest.String(), Defaults: b.Values, Values: values[b.Name].Reveal(),
				Replace: b.Replace, Adopt: b.Adopt, ClientSideApply: b.ClientSideApply,
			},
			timeout: time.Duration(b.Timeout), deadline: cmp.Or(time.Duration(b.Timeout), c.Deadline),
		})
	}
	return all
}

func helmCharts(charts []chart) (all []helm.Chart) {
	for _, chart := range charts {
		all = append(all, chart.Chart)
	}
	return all
}

// check returns a condition if a chart does not render.
func (c *Controller) check(ctx context.Context, charts []chart) (condition.Condition, error) {
	err := c.Helm.Check(ctx, helmCharts(charts))
	if invalid, ok := errors.AsType[*helm.ChartError](err); ok {
		return condition.ChartInvalid.New("chart", invalid.Chart, "error", invalid.Message), nil
	}
	return condition.Condition{}, err
}

// awaitsAddons reports whether a new site still lacks the CRDs of K3s's add-ons. A chart that tests for them would
// fail to render, or omit objects without an error.
func (c *Controller) awaitsAddons(ctx context.Context, s *site.Snapshot) bool {
	if !s.RolloutState.Application.Good.IsZero() {
		return false
	}
	isInstalling, err := c.Cluster.IsInstallingAddonCRDs(ctx)
	return err == nil && isInstalling // the next request reports an outage
}

// HasCheckedTarget reports whether the rollout may proceed, because [Controller.checkTarget] has nothing left to do.
func (c *Controller) HasCheckedTarget(s *site.Snapshot) bool {
	state := s.RolloutState
	isNew := !state.Target.Application.IsZero() && state.Target.Application.Digest != state.DesiredApplication().Digest
	c.mu.Lock()
	defer c.mu.Unlock()
	return !isNew || c.checked == state.WantedApplication().Pair()
}

// checkTarget renders the target's charts as soon as they are staged, and halts the rollout before any node restarts if
// one is invalid. Any other obstacle leaves the check to the trial, because the bundle's OS image may be what brings
// Helm or repairs Kubernetes.
func (c *Controller) checkTarget(ctx context.Context, s *site.Snapshot) error {
	state := s.RolloutState
	if c.HasCheckedTarget(s) || state.IsHalted() || state.Undo {
		return nil
	}
	if !s.Rollout(time.Now()).IsPaired() {
		return nil
	}
	app, err := c.Bundles.Load(state.Target.Application.Digest)
	if err != nil {
		return nil //nolint:nilerr // it is not staged yet
	}
	values, err := c.Secrets.Values(s.View, state.Pair.Values)
	var reason condition.Condition
	canCheck := err == nil && c.K3s.State().Serving
	if canCheck && !c.awaitsAddons(ctx, s) {
		reason, err = c.check(ctx, c.charts(app, values))
	}
	if !reason.IsZero() {
		return c.commit(ctx, s, rollout.Halt{Reason: reason.Bounded(rollout.MaxReasonLength).List()})
	}
	if err != nil {
		c.Log.Warn("cannot check the charts before the rollout", "error", err)
	}
	c.mu.Lock()
	c.checked = state.WantedApplication().Pair()
	c.mu.Unlock()
	c.Changed() // the rollout waits for HasCheckedTarget
	return nil
}

func (c *Controller) commit(ctx context.Context, s *site.Snapshot, d rollout.Decision) error {
	committed, err := s.CommitRollout(ctx, c.Ledger, d)
	if committed {
		site.LogDecisions(c.Log, c.Event, "rollout", d.Describe(c.Names()))
	}
	return err
}
