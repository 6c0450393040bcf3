package assessment

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/muster-edge/muster/internal/config/trial"
	"github.com/muster-edge/muster/node/controller/restart"
)

// Probation judges a configuration that this machine tries, by what its users would notice, and takes it back. It goes on
// also where the machine finds no way into its site: that is what a configuration may be bad at.
type Probation struct {
	Keeper  *trial.Store
	Observe func(context.Context) Observation
	// Others are the members that gossip sees, and whether packets reach them.
	Others func() map[string]bool
	Check  *Check
	// Resolves tells whether this machine's resolver answers.
	Resolves func(context.Context) bool
	// Reconcile runs stage reconcile, and waits for its end. A step that is new and fails takes the configuration back.
	Reconcile    func(context.Context) error
	Restart      func(context.Context) error // the machine
	RestartAgent func(context.Context) error
	Event        func(kind, what, reason string)
	Changed      func()
	Log          *slog.Logger

	settled    bool          // nothing is on trial: another one begins with another agent
	well       time.Duration // since when, by the clock of the trial; 0 while it is not
	reconciled bool          // stage reconcile has run
	back       time.Time     // when this machine was last told to restart
}

// Run judges. It has nothing to say once a configuration proved good.
func (p *Probation) Run(ctx context.Context) ([]string, error) {
	if p.settled {
		return nil, nil
	}
	state, err := p.Keeper.Read()
	if err != nil {
		return nil, err
	}
	t := state.Trial
	switch {
	case t == nil:
		p.settled = true
		return nil, nil
	case p.Keeper.RestartPending() && t.RollbackReason != "":
		return []string{"this machine goes back to the configuration before: " + t.RollbackReason}, p.restart(ctx, true)
	case !p.Keeper.Started():
		return nil, nil // it is to begin with the next start
	}
	runs, err := p.Keeper.SinceStart()
	if err != nil {
		return nil, err
	}
	why := p.lacks(ctx, *t)
	switch {
	case why != "":
		p.well = 0
	case p.well == 0:
		p.well = max(runs, 1)
	}
	if why == "" && runs-p.well >= healthyFor {
		if t.Reconciles && !p.reconciled { // and then the machine has to be well again
			p.reconciled, p.well = true, 0
			return nil, p.Reconcile(ctx)
		}
		return nil, p.good(*t)
	}
	if why != "" && runs >= t.Deadline {
		return nil, p.bad(ctx, *t, why)
	}
	if why == "" {
		why = "it is well, and has to stay so for a moment"
	}
	return []string{"this node tries another configuration: " + why}, nil
}

// lacks says what this machine is not well in, "" if it is. Of others nobody is excused: a wrong alarm costs a second try.
func (p *Probation) lacks(ctx context.Context, t trial.Trial) string {
	if t.Reboot && Starts(ctx, StageNetwork) {
		return "stage network still runs"
	}
	now := p.Check.Ask(ctx, p.Observe(ctx))
	if condition, why := now.Condition(); condition != Well {
		if !now.Running && now.Waiting != "" { // K3s itself said why it ends
			return now.Waiting
		}
		return why
	}
	if t.Resolves && !p.Resolves(ctx) {
		return "names no longer resolve"
	}
	return lostConnectivity(t.Options, p.Others())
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
	heard := false
	for _, id := range before.Masters {
		path, alive := paths[id]
		if alive && !path {
			return "packets no longer reach " + id
		}
		heard = heard || alive
	}
	if !heard {
		return "no master was heard"
	}
	return ""
}

func (p *Probation) good(t trial.Trial) error {
	if err := p.Keeper.Commit(); err != nil {
		return err
	}
	p.settled = true
	p.Log.Info("the configuration proved good", "digest", t.Version.Digest)
	p.Event("configuration", "this machine stays with its new configuration", t.Version.ID())
	p.Changed()
	return nil
}

func (p *Probation) bad(ctx context.Context, t trial.Trial, why string) error {
	from, err := p.Keeper.Rollback(why)
	if err != nil || from == nil {
		return err
	}
	p.Log.Error("the configuration is bad, and the one before comes back", "digest", t.Version.Digest, "reason", why)
	p.Event("configuration", "this machine goes back to the configuration before", why)
	return p.restart(ctx, from.RunsStages())
}

// restart has the text before be read.
func (p *Probation) restart(ctx context.Context, machine bool) error {
	if !p.back.IsZero() && time.Since(p.back) < restart.RestartAgain {
		return nil
	}
	p.back = time.Now()
	if machine {
		return p.Restart(ctx)
	}
	return p.RestartAgent(ctx)
}

// Overdue takes a configuration back whose machine should have been well for a while, and whose agent is dead or does not
// start.
func Overdue(ctx context.Context, k *trial.Store, c AgentCheck) error {
	state, err := k.Read()
	if err != nil || state.Trial == nil || !k.Started() && state.Trial.RollbackReason == "" {
		return err
	}
	runs, err := k.SinceStart()
	if err != nil || runs < state.Trial.Deadline {
		return err
	}
	reason, err := c.dead(ctx)
	if err != nil || reason == "" {
		return err
	}
	if _, err := k.Rollback(reason); err != nil {
		return err
	}
	return c.Restart(ctx) // whatever keeps the agent from speaking may be the whole machine's
}
