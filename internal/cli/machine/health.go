package machine

import (
	"log/slog"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/internal/cli/cmdutil"
	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/node/controller/assessment"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/upgrade"
)

// defaultDeadline replaces upgrade.health_deadline if the configuration cannot be loaded, which may be the very fault
// of the image on trial.
const defaultDeadline = 10 * time.Minute

// newHealthCommand returns the command that muster-health.timer runs.
func newHealthCommand() *cobra.Command {
	return &cobra.Command{
		Use: "health", Args: cobra.NoArgs, Hidden: true,
		Short: "Restart this machine when its image or configuration is on trial and the agent is dead (muster-health.timer does this)",
		Long: `Restart this machine when its image is on trial and the agent is dead. The agent
judges the image, unless it does not run itself: then this does, once the machine
runs for longer than upgrade.health_deadline. It never restarts a machine whose
image proved good, nor one that has no other good image to go back to. A configuration
whose machine says nothing for longer than a start takes goes back to the one before.`,
		RunE: func(c *cobra.Command, _ []string) error {
			check := assessment.AgentCheck{
				Host: restart.Systemd{}, RunDir: cmdutil.RunDir(c),
				Log: slog.New(slog.NewTextHandler(c.ErrOrStderr(), nil)),
			}
			if err := check.Run(c.Context(), assessment.ConfigTrial{Store: newConfigStore(c)}); err != nil {
				return err
			}
			if assessment.IsUnitActivating(c.Context(), assessment.BootStageUnit) {
				return nil // the agent waits for the boot stage without a time limit
			}
			image := assessment.ImageTrial{Slots: upgrade.Local(), Deadline: defaultDeadline}
			src := stageSources(nil)
			src.Fetcher = nil
			if cfg, _, err := config.Load(c.Context(), src); err == nil {
				image.Deadline = cfg.Upgrade.HealthDeadline
			}
			return check.Run(c.Context(), image)
		},
	}
}
