package internal

import (
	"log/slog"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/machine"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/node/controller/assessment"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/upgrade"
)

// defaultDeadline is used instead of upgrade.health_deadline if the configuration cannot be loaded. That failure may
// itself be caused by the image on trial.
const defaultDeadline = 10 * time.Minute

// newAssessCommand returns the command that muster-health.timer runs.
func newAssessCommand() *cobra.Command {
	return &cobra.Command{
		Use: "assess", Args: cobra.NoArgs,
		Short: "Roll back if the agent fails during a health check (run by muster-health.timer)",
		Long: `Roll back a new image or configuration whose health check cannot finish because the
agent is not running. For an image, the machine reboots after upgrade.health_deadline,
unless the image is already marked good or there is no good image to roll back to.`,
		RunE: func(c *cobra.Command, _ []string) error {
			check := assessment.AgentCheck{
				Host: restart.Systemd{}, RunDir: cmdutil.RunDir(c),
				Log: slog.New(slog.NewTextHandler(c.ErrOrStderr(), nil)),
			}
			if err := check.Run(c.Context(), assessment.ConfigTrial{Store: machine.NewConfigStore(c)}); err != nil {
				return err
			}
			if assessment.IsBootStageRunning(c.Context()) {
				return nil // the agent waits for the boot stage without a time limit
			}
			image := assessment.ImageTrial{Slots: upgrade.Local(), Deadline: defaultDeadline}
			src := machine.StageSources(nil)
			src.Fetcher = nil
			if cfg, _, err := config.Load(c.Context(), src); err == nil {
				image.Deadline = cfg.Upgrade.HealthDeadline
			}
			return check.Run(c.Context(), image)
		},
	}
}
