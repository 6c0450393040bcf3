package assessment

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/config/trial"
	"github.com/muster-edge/muster/node/controller/restart"
)

// ConfigAssessor judges a configuration that this machine tries, by what its users would notice, and takes it back. It goes on
// also where the machine finds no way into its site: that is what a configuration may be bad at.
type ConfigAssessor struct {
	Store   *trial.Store
	Observe func(context.Context) Observation
	// PeerReachability are the members that gossip sees, and whether packets reach them.
	PeerReachability func() map[string]bool
	Check            *HealthCheck
	// ProbeDNS tells whether this machine's resolver answers.
	ProbeDNS func(context.Context) bool
	// Reconcile runs stage reconcile, and waits for its end. A step that is new and fails takes the configuration back.
	Reconcile    func(context.Context) error
	Reboot       func(context.Context) error // the machine
	RestartAgent func(context.Context) error
	Event        func(kind, what, reason string)
	Changed      func()
	Log          *slog.Logger

	settled      bool          // nothing is on trial: another one begins with another agent
	healthySince time.Duration // since when, by the clock of the trial; 0 while it is not
	reconciled   bool          // stage reconcile has run
	restartedAt  time.Time     // when this machine was last told to restart
}

// Run judges. It has nothing to say once a configuration proved good.
func (a *ConfigAssessor) Run(ctx context.Context) ([]string, error) {
	if a.settled {
		return nil, nil
	}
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
		return []string{"this machine goes back to the configuration before: " + t.RollbackReason.String()}, a.restart(ctx, true)
	case !a.Store.Started():
		return nil, nil // it is to begin with the next start
	}
	elapsed, err := a.Store.SinceStart()
	if err != nil {
		return nil, err
	}
	reason := a.unhealthyReason(ctx, *t)
	switch {
	case reason != "":
		a.healthySince = 0
	case a.healthySince == 0:
		a.healthySince = max(elapsed, 1)
	}
	if reason == "" && elapsed-a.healthySince >= minHealthyDuration {
		if t.Reconciles && !a.reconciled { // and then the machine has to be well again
			a.reconciled, a.healthySince = true, 0
			return nil, a.Reconcile(ctx)
		}
		return nil, a.commit(*t)
	}
	if reason != "" && elapsed >= t.Deadline {
		return nil, a.rollBack(ctx, *t, reason)
	}
	if reason == "" {
		reason = "it is well, and has to stay so for a moment"
	}
	return []string{"this node tries another configuration: " + reason}, nil
}

// unhealthyReason says what this machine is not well in, "" if it is. Of others nobody is excused: a wrong alarm costs a second try.
func (a *ConfigAssessor) unhealthyReason(ctx context.Context, t trial.Trial) string {
	if t.Reboot && IsUnitActivating(ctx, NetworkStageUnit) {
		return "stage network still runs"
	}
	obs := a.Check.Apply(ctx, a.Observe(ctx))
	if condition, reason := obs.Health(); condition != Healthy {
		if !obs.Running && obs.Waiting != "" { // K3s itself said why it ends
			return obs.Waiting
		}
		return reason
	}
	if t.Resolves && !a.ProbeDNS(ctx) {
		return "names no longer resolve"
	}
	return lostConnectivity(t.Options, a.PeerReachability())
}

// lostConnectivity describes how this node is cut off since the trial began, or returns "". paths reports for each live
// member whether packets reach it.
//
// Any token holder can run a worker and drop packets, so a single worker's path never counts against a configuration.
// The masters are the reference. A node that reached none, such as the only master, needs a path to any one member.
func lostConnectivity(before trial.Options, paths map[string]bool) string {
	if len(before.Masters) == 0 {
		if before.Connected && !slices.Contains(slices.Collect(maps.Values(paths)), true) {
			return "packets no longer reach any other node"
		}
		return ""
	}
	masterSeen := false
	for _, id := range before.Masters {
		path, alive := paths[id]
		if alive && !path {
			return "packets no longer reach " + id
		}
		masterSeen = masterSeen || alive
	}
	if !masterSeen {
		return "no master was heard"
	}
	return ""
}

func (a *ConfigAssessor) commit(t trial.Trial) error {
	if err := a.Store.Commit(); err != nil {
		return err
	}
	a.settled = true
	a.Log.Info("the configuration proved good", "digest", t.Version.Digest)
	a.Event("configuration", "this machine stays with its new configuration", t.Version.ID())
	a.Changed()
	return nil
}

func (a *ConfigAssessor) rollBack(ctx context.Context, t trial.Trial, reason string) error {
	from, err := a.Store.Rollback(condition.Untyped.New("text", reason))
	if err != nil || from == nil {
		return err
	}
	a.Log.Error("the configuration is bad, and the one before comes back", "digest", t.Version.Digest, "reason", reason)
	a.Event("configuration", "this machine goes back to the configuration before", reason)
	return a.restart(ctx, from.RunsStages())
}

// restart has the text before be read.
func (a *ConfigAssessor) restart(ctx context.Context, machine bool) error {
	if !a.restartedAt.IsZero() && time.Since(a.restartedAt) < restart.RetryInterval {
		return nil
	}
	a.restartedAt = time.Now()
	if machine {
		return a.Reboot(ctx)
	}
	return a.RestartAgent(ctx)
}

// RollBackIfOverdue takes a configuration back whose machine should have been well for a while, and whose agent is dead or does not
// start.
func RollBackIfOverdue(ctx context.Context, store *trial.Store, c AgentCheck) error {
	state, err := store.Read()
	if err != nil || state.Trial == nil || !store.Started() && !state.Trial.IsRollingBack() {
		return err
	}
	elapsed, err := store.SinceStart()
	if err != nil || elapsed < state.Trial.Deadline {
		return err
	}
	reason, err := c.failureReason(ctx)
	if err != nil || reason == "" {
		return err
	}
	if _, err := store.Rollback(condition.Untyped.New("text", reason)); err != nil {
		return err
	}
	return c.Reboot(ctx) // whatever keeps the agent from speaking may be the whole machine's
}
