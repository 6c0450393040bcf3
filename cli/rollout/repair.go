package rollout

import (
	"errors"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/roles/rollout"
)

func newRepairCommand() *cobra.Command {
	return cmdutil.AllowRemote(&cobra.Command{
		Use: "repair", Args: cobra.NoArgs,
		Short: "Restore the application's edited or deleted objects (on a master)",
		Long: `Make the cluster match the installed bundle and its values again, and wait for the
result. This needs no registry and no maintenance window, and leaves the site's
configuration and any waiting release as they are.

The exit code is 1 unless the whole application is healthy afterwards.`,
		RunE: func(c *cobra.Command, _ []string) error {
			cmdutil.RequireMaster(c)
			if _, err := cmdutil.Call(c, api.ChangeRollout, api.RolloutRequest{Action: api.RolloutRepair}); err != nil {
				return err
			}
			return watchRepair(c)
		},
	})
}

func watchRepair(c *cobra.Command) error {
	isDone := func(r api.Rollout) bool { return r.Application == nil || r.Application.State != rollout.ModeRollback }
	r, err := cmdutil.Watcher[api.Rollout]{
		Subject: "the repair", Hint: "See `muster rollout status`", Endpoint: api.GetRollout, IsDone: isDone,
		Print: func(p *cmdutil.Progress, r api.Rollout) error {
			if isDone(r) {
				return nil // the result follows
			}
			return p.Report("", r.Application.Repair.Paragraph(), nil)
		},
	}.Watch(c)
	switch {
	case err != nil:
		return err
	case r.Application == nil || r.Application.State != rollout.ModeInstalled:
		return errors.New("a trial has replaced the repair. Run `muster rollout status --watch` to follow it")
	case len(r.Application.Repair) > 0:
		return errors.New(r.Application.Repair.Paragraph())
	}
	return cmdutil.Printf(c, "Application %s is healthy.\n", r.Application.Version)
}
