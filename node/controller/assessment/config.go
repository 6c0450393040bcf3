package assessment

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
)

// ConfigAssessor commits a new configuration once the node is healthy with it, or rolls it back. It also runs while the
// node cannot reach its site, because the configuration may be the cause.
type ConfigAssessor struct {
	controller.Env

	Store *trial.Store
	Node  NetworkObserver
	Host  ConfigHost
	Check *HealthCheck

	assessor    assessor
	settled     bool      // nothing is on trial; the next trial begins with another agent process
	reconciled  bool      // the reconcile stage has run
	restartedAt time.Time // when a restart was last requested
}

// NetworkObserver also observes what a configuration can break in the node's network.
type NetworkObserver interface {
	Observer
	// PeerReachability reports for each live member whether packets reach it.
	PeerReachability() map[string]bool
	// ProbeDNS reports whether the machine's resolver responds.
	ProbeDNS(context.Context) bool
	// CheckRouter returns an error if the machine has lost its default router. before is as in [trial.Options].
	CheckRouter(ctx context.Context, before string) error
	// ReachesRelay reports whether the node is registered with a relay that has one of keys, or need not register.
	ReachesRelay(keys []string) bool
}

// ConfigHost restarts the parts of the machine that read the configuration.
type ConfigHost interface {
	Rebooter
	RestartAgent(context.Context) error
	// ReconcileStage runs the reconcile stage and waits for it. If a new step fails, the stage rolls back.
	ReconcileStage(context.Context) error
}

// Reconcile assesses the configuration on trial, if there is one.
func (a *ConfigAssessor) Reconcile(ctx context.Context, _ *site.Snapshot) (controller.Result, error) {
	if a.settled {
		return controller.Result{}, nil
	}
	conditions, err := a.assess(ctx)
	return controller.Result{Conditions: conditions, Next: a.assessor.period()}, err
}

func (a *ConfigAssessor) assess(ctx context.Context) (condition.List, error) {
	state, err := a.Store.Read()
	if err != nil {
		return nil, err
	}
	t := state.Trial
	switch {
	case t == nil:
		a.settled = true
		return nil, nil
	case a.Store.RestartPending() && t.IsRollingBack():
		return condition.List{condition.TypeConfigInvalid.Pending("The new configuration failed its health check. " +
			"The node will roll back to the previous one."), t.RollbackReason}, a.restart(ctx, true)
	case !a.Store.Started():
		return nil, nil // the trial begins with the next start
	}
	elapsed, err := a.Store.SinceStart()
	if err != nil {
		return nil, err
	}
	o := a.observe(ctx, t.Options)
	r := a.assessor.assess(configPolicy(t.Deadline), elapsed, o)
	if health, _ := o.nodeHealth(); health != Healthy && !o.Running && !o.Waiting.IsZero() {
		r.reason = o.Waiting // it has K3s's own error, which may name the wrong setting
	}
	switch {
	case r.verdict == api.VerdictBad:
		return nil, a.rollBack(ctx, t, r.reason)
	case r.verdict == api.VerdictUndecided:
		return r.explain(condition.ConfigOnTrial.New()), nil
	case t.Reconciles && !a.reconciled:
		a.reconciled = true
		a.assessor = assessor{paused: a.assessor.paused, observedAt: elapsed} // it must be healthy after the stage, too
		return nil, a.Host.ReconcileStage(ctx)
	}
	return nil, a.commit(t)
}

// observe also checks that the network works as it did before the trial.
func (a *ConfigAssessor) observe(ctx context.Context, before trial.Options) Observation {
	if before.Reboot && IsNetworkStagePending(ctx) {
		return Observation{FailedCheck: condition.TypeNodeStarting.Pending(
			"The cloud-config's network stage has not finished.")}
	}
	o := a.Node.Observe(ctx)
	o.Failures = slices.DeleteFunc(o.Failures, func(f health.Failure) bool {
		return !slices.Contains(before.Passing, string(f.Check))
	})
	// The checks need pods. A configuration that was sent to a full disk may be what frees it, so it does without them.
	// Any other waits: it may have filled the disk, and must not reach the other nodes.
	if hadSpace := slices.Contains(before.Passing, string(api.CheckDisks)); hadSpace || !o.HasDiskPressure {
		o = a.Check.Apply(ctx, o)
	}
	if o.HasDiskPressure {
		o.DiskBlockage = condition.First(o.DiskBlockage, o.PendingCheck)
	}
	if health, _ := o.nodeHealth(); health != Healthy && !o.isExplainedByDisk() {
		return o
	}
	// A lost network also fails other checks, so it comes first. The router, in turn, explains lost DNS and relays.
	lost := lostConnectivity(before, a.Node.PeerReachability())
	if lost.IsZero() {
		o.RouterError = cmp.Or(o.RouterError, a.Node.CheckRouter(ctx, before.Router))
		lost = a.checkRemoteServers(ctx, before)
	}
	if !lost.IsZero() {
		o.FailedCheck = lost
		o.DiskBlockage = condition.Condition{}
	}
	if o.NodeReady || o.AwaitsFirstCNI {
		o.FailedCheck = condition.First(o.FailedCheck, o.NodeOutdated)
	}
	return o
}

func (a *ConfigAssessor) checkRemoteServers(ctx context.Context, before trial.Options) condition.Condition {
	if before.Resolves && !a.Node.ProbeDNS(ctx) {
		return condition.ConfigBrokeDNS.New()
	}
	if len(before.Relays) > 0 && !a.Node.ReachesRelay(before.Relays) {
		return condition.ConfigLostRelays.New()
	}
	return condition.Condition{}
}

// lostConnectivity returns a condition if this node has lost connectivity since the trial began. paths reports for each
// live member whether packets reach it.
//
// A stolen worker can drop packets, so losing the path to a single worker never fails a
// configuration. Connectivity is measured against the masters instead. A node that reached no other master before the
// trial, such as the only master, needs a path to at least one member.
func lostConnectivity(before trial.Options, paths map[string]bool) condition.Condition {
	if len(before.Masters) == 0 {
		if before.Connected && !slices.Contains(slices.Collect(maps.Values(paths)), true) {
			return condition.ConfigLostAllPeers.New()
		}
		return condition.Condition{}
	}
	masterSeen := false
	for _, id := range before.Masters {
		path, alive := paths[id]
		if alive && !path {
			return condition.ConfigLostMaster.New("master", id)
		}
		masterSeen = masterSeen || alive
	}
	if !masterSeen {
		return condition.ConfigLostAllMasters.New()
	}
	return condition.Condition{}
}

func (a *ConfigAssessor) commit(t *trial.Trial) error {
	if err := a.Store.Commit(); err != nil {
		return err
	}
	a.settled = true
	a.Log.Info("configuration passed its health check", "digest", t.Version.Digest)
	a.Event("configuration", "the node committed its new configuration", t.Version.ID())
	a.Changed()
	return nil
}

func (a *ConfigAssessor) rollBack(ctx context.Context, t *trial.Trial, reason condition.Condition) error {
	from, err := a.Store.Rollback(reason)
	if err != nil || from == nil {
		return err
	}
	a.Log.Error("configuration failed its health check", "digest", t.Version.Digest, "reason", reason.String())
	a.Event("configuration", "the node is rolling back to its previous configuration", reason.String())
	return a.restart(ctx, from.RunsStages())
}

// restart restarts the agent or the machine, so that it reads the previous configuration.
func (a *ConfigAssessor) restart(ctx context.Context, machine bool) error {
	if isRecent(a.restartedAt) {
		return nil
	}
	a.restartedAt = time.Now()
	if machine {
		return a.Host.Reboot(ctx)
	}
	return a.Host.RestartAgent(ctx)
}

// isRecent reports whether it is too early to repeat an attempt that was made at t. The zero time means that there was
// no attempt.
func isRecent(t time.Time) bool { return !t.IsZero() && time.Since(t) < restart.RetryInterval }
