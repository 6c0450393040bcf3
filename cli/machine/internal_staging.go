package machine

import (
	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/node/staging"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade/image"
)

// Stager returns the function with which c stages its image argument, as the agent would.
func Stager(c *cobra.Command) cmdutil.StageFunc {
	c.ValidArgsFunction = cmdutil.CompleteOneReference
	return func(ref string, rate int64) (rollout.Image, error) {
		progress := cmdutil.StartMeter(c.Context(), c.ErrOrStderr())
		defer progress.Close()
		o := image.Options{Registries: image.RegistriesFile, Rate: image.Rate(rate)}
		found, err := newStager(localMachine()).StageTarget(c.Context(), ref, o, progress)
		return found, cmdutil.OSError(cmdutil.WrapInterrupted(err, "no rollout was started"))
	}
}

// newStagingWorkerCommand returns the hidden command that runs the agent's staging worker.
func newStagingWorkerCommand() *cobra.Command {
	return &cobra.Command{
		Use: staging.WorkerCommand, Args: cobra.NoArgs,
		Short: "Download and stage an image (run by the agent)",
		RunE:  func(c *cobra.Command, _ []string) error { return newStager(localMachine()).ServeWorker(c.Context()) },
	}
}
