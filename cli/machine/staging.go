package machine

import (
	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/node/staging"
	"github.com/muster-edge/muster/roles/rollout"
)

// AddStageFlags adds the image source flags to c, and returns the function that stages an image with them.
func AddStageFlags(c *cobra.Command) cmdutil.StageFunc {
	c.ValidArgsFunction = cmdutil.CompleteOneReference
	options := cmdutil.AddSourceFlags(c)
	return func(ref string) (found rollout.Image, rate int64, err error) {
		o, err := options()
		if err != nil {
			return found, 0, err
		}
		progress := cmdutil.StartMeter(c.Context(), c.ErrOrStderr())
		defer progress.Close()
		found, err = newStager(localMachine()).StageTarget(c.Context(), ref, o, progress)
		return found, int64(o.Rate), cmdutil.OSError(cmdutil.WrapInterrupted(err, "no rollout was started"))
	}
}

// newStagingWorkerCommand returns the hidden command that runs the agent's staging worker.
func newStagingWorkerCommand() *cobra.Command {
	return &cobra.Command{
		Use: staging.WorkerCommand, Hidden: true, Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error { return newStager(localMachine()).ServeWorker(c.Context()) },
	}
}
