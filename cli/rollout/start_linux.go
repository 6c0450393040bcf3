package rollout

import (
	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/machine"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade/image"
)

func init() { localStager = newLocalStager }

// newLocalStager returns the function with which c stages its image argument, as the agent would.
func newLocalStager(c *cobra.Command) cmdutil.StageFunc {
	c.ValidArgsFunction = cmdutil.CompleteOneReference
	return func(ref string, rate int64) (rollout.Image, error) {
		progress := cmdutil.StartMeter(c.Context(), c.ErrOrStderr())
		defer progress.Close()
		o := image.Options{Registries: image.RegistriesFile, Rate: image.Rate(rate)}
		found, err := machine.NewStager(machine.Local()).StageTarget(c.Context(), ref, o, progress)
		return found, cmdutil.OSError(cmdutil.WrapInterrupted(err, "no rollout was started"))
	}
}
