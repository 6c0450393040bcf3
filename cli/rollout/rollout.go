// Package rollout implements `muster rollout`, which rolls out an OS image or a bundle to a whole site.
package rollout

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/fanout"
	"github.com/muster-edge/muster/roles/rollout"
)

// NewCommand returns `muster rollout`.
func NewCommand() *cobra.Command {
	parent := &cobra.Command{
		Use:   "rollout",
		Short: "Roll out an OS image or a bundle to the whole site",
		Long: `Upgrade every node of the site to a new OS image. The image is staged on all
nodes first. Then a canary reboots into it, followed by the masters one at a time
and then the workers. Offline nodes catch up when they return.

A node that fails its health check rolls back automatically, and the rollout
halts.

A bundle (see muster bundle pack) adds an application, which is installed last.
If it fails its health check, the previous application is restored.`,
		Example: `  muster rollout start registry.example/os:v8
  muster rollout status --watch
  muster rollout undo`,
	}
	history := cmdutil.QueryCommand(&cobra.Command{
		Use: "history", Args: cobra.NoArgs,
		Short: "List the site's rollouts, oldest first",
	}, func(ctx context.Context, c *api.Client, _ []string) ([]rollout.HistoryEntry, error) {
		r, err := api.Call(ctx, c, api.GetRollout, nil)
		return r.History, err
	}, api.WriteRolloutHistory)
	resume := rolloutChangeCommand(&cobra.Command{
		Use: "resume [NODE]", Args: cobra.MaximumNArgs(1), ValidArgsFunction: cmdutil.CompleteNodes,
		Short: "Resume a paused or halted rollout, or one paused node (on a master)",
	}, api.RolloutResume)
	resume.Flags().Bool("skip-gates", false,
		"end no pause, but let the current change skip upgrade.wait_for, failing restart hooks and workloads that do not recover (admins only)")
	undo := rolloutChangeCommand(&cobra.Command{
		Use: "undo", Args: cobra.NoArgs,
		Short: "Return to the previous release and its values (on a master)",
		Long: `Roll back to the release and values that ran before the current release, without
waiting for the window. This overrides upgrade.release and applications.values
until you change them in the site's configuration. Secrets that have changed since
return too; the command and muster config status name their keys. If only new
values are waiting or have failed, only those are undone.`,
	}, api.RolloutUndo)
	parent.AddCommand(
		newStartCommand(), undo, newRepairCommand(),
		fanout.Query(newStatusCommand()), fanout.Query(history),
		fanout.Change(newPauseCommand(), fanout.DirectoryChange{}), fanout.Change(resume, fanout.DirectoryChange{}),
	)
	return parent
}

// rolloutChangeCommand makes c request a rollout action and print the resulting status.
func rolloutChangeCommand(c *cobra.Command, do string) *cobra.Command {
	return cmdutil.QueryCommand(c, func(ctx context.Context, client *api.Client, args []string) (api.Rollout, error) {
		skip, _ := c.Flags().GetBool("skip-gates") // only resume has it
		req := api.RolloutRequest{Action: do, Node: cmdutil.OptionalArg(args), SkipGates: skip}
		r, err := api.Call(ctx, client, api.ChangeRollout, req)
		exit, _ := errors.AsType[*api.ExitError](err)
		resumesFleet := do == api.RolloutResume && len(args) == 0 && cmdutil.HasSites(c)
		if resumesFleet && exit != nil && exit.Code == api.ExitUsage { // nothing is paused at this site
			return api.Call(ctx, client, api.GetRollout, nil)
		}
		return r, err
	}, api.WriteRollout)
}

func newPauseCommand() *cobra.Command {
	req := api.RolloutRequest{Action: api.RolloutPause}
	var duration time.Duration
	c := &cobra.Command{
		Use: "pause [NODE]", Args: cobra.MaximumNArgs(1), ValidArgsFunction: cmdutil.CompleteNodes,
		Short: "Pause all planned restarts, or hold back one node (on a master)",
		Long: `Pause the site: nothing that can interrupt the application begins.
Nodes that are already rebooting finish. With NODE, hold back only that node's
upgrade; the others do not wait for it.`,
		Example: `  muster rollout pause --for 8h --reason "open day"
  muster rollout pause kiosk-7`,
	}
	c.Flags().StringVar(&req.Reason, "reason", "", "reason to show in the rollout's status")
	c.Flags().DurationVar(&duration, "for", 0, "resume automatically after this duration (default: never)")
	c.PreRunE = func(c *cobra.Command, _ []string) error {
		if c.Flags().Changed("for") && duration <= 0 {
			return cmdutil.UsageError(errors.New("--for must be a positive duration, such as 8h"))
		}
		return nil
	}
	return cmdutil.QueryCommand(c, func(ctx context.Context, c *api.Client, args []string) (api.Rollout, error) {
		req := req // --sites runs this concurrently
		req.Node = cmdutil.OptionalArg(args)
		if duration > 0 {
			req.Until = time.Now().Add(duration).UTC().Truncate(time.Second)
		}
		return api.Call(ctx, c, api.ChangeRollout, req)
	}, api.WriteRollout)
}

func newStatusCommand() *cobra.Command {
	c := cmdutil.AllowRemote(&cobra.Command{
		Use: "status", Args: cobra.NoArgs,
		Short: "Show the target, the application and each node's progress",
		Long: `Show the target, the application and each node's progress.

--watch prints a line when a node enters a step, and what it waits for if that
lasts ` + condition.FormatDuration(cmdutil.ReasonDelay) + `. Without it, the command shows every reason at once.

Exit codes with --watch: 0 every online node runs the image or reported why not, and
a bundle's application is healthy; 1 the rollout halted, after any rollback of the
application; 3 the command was interrupted (for example by this node's reboot) and
the rollout continues.`,
	})
	output := cmdutil.AddOutputFlag(c)
	watch := c.Flags().BoolP("watch", "w", false, "print each node's progress until the rollout finishes")
	c.PreRunE = func(c *cobra.Command, _ []string) error {
		if *watch && cmdutil.HasSites(c) {
			return cmdutil.UsageError(errors.New("--watch follows one site; use --site NAME"))
		}
		return nil
	}
	c.RunE = func(c *cobra.Command, _ []string) error {
		if *watch {
			return watchRollout(c, *output)
		}
		current, err := cmdutil.Call(c, api.GetRollout, nil)
		if err != nil {
			return err
		}
		return cmdutil.Print(c, *output, current, api.WriteRollout)
	}
	return c
}

// watchRollout shows a rollout's progress until it finishes.
func watchRollout(c *cobra.Command, output cmdutil.Format) error {
	current, err := cmdutil.Watcher[api.Rollout]{
		Subject: "the rollout", Hint: "Run `muster rollout status --watch` on any node to follow it",
		Endpoint: api.GetRollout, Print: printRolloutProgress, IsDone: api.Rollout.IsFinished,
	}.Watch(c)
	if err != nil {
		return err
	}
	return printRolloutResult(c, current, output)
}

func printRolloutProgress(p *cmdutil.Progress, current api.Rollout) error {
	if current.IsFinished() {
		return nil // the result follows
	}
	state := current.Target.Version + ": " + current.State.Label()
	if current.State == rollout.PhasePaused {
		state = api.WithConditions(state, current.Conditions)
		current.Conditions = nil
	}
	err := p.Report("", state, current.Conditions)
	isSiteBusy := current.State == rollout.PhaseStaging || slices.ContainsFunc(current.Machines, isUpgrading)
	for _, m := range current.Machines {
		step := m.Hostname + ": " + m.Step.Label()
		switch {
		case m.Step == rollout.Skipped, m.Conditions.Has(condition.WaitingForWindow): // known to last
			err = errors.Join(err, p.Report(m.ID, api.WithConditions(step, m.Conditions), nil))
		case m.Step == rollout.Waiting && isSiteBusy: // the lines of the other nodes are the reason
			err = errors.Join(err, p.Report(m.ID, step, nil))
		default:
			err = errors.Join(err, p.Report(m.ID, step, m.Conditions))
		}
	}
	return err
}

func isUpgrading(m api.RolloutMachine) bool {
	return m.Step == rollout.Draining || m.Step == rollout.Restarting || m.Step == rollout.Soaking
}

func printRolloutResult(c *cobra.Command, r api.Rollout, output cmdutil.Format) error {
	if err := cmdutil.Print(c, output, r, api.WriteRollout); err != nil || r.State == rollout.PhaseDone {
		return err
	}
	halted := errors.New("the rollout has halted")
	if output.IsStructured() { // text output has just shown the cause
		halted = fmt.Errorf("%w: %s", halted, r.Conditions.Paragraph())
	}
	return &api.ExitError{Code: api.ExitFailed, Err: halted}
}
