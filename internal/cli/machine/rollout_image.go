package machine

import (
	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/cli/cmdutil"
	"github.com/muster-edge/muster/node/staging"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade/image"
)

// AddStageFlags adds the image source flags to c, and returns the function that stages an image with them.
func AddStageFlags(c *cobra.Command) cmdutil.StageFunc {
	c.ValidArgsFunction = cmdutil.CompleteOneReference
	options := cmdutil.AddSourceFlags(c)
	return func(ref string) (found rollout.Image, rate int64, err error) {
		o, err := options()
		if err == nil {
			found, err = stageLocally(c, ref, o)
		}
		return found, int64(o.Rate), err
	}
}

// newRolloutStageCommand is what the agent asks, as a process of its own, when the site is to run an image that nobody has
// fetched on a machine.
func newRolloutStageCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "stage REF", Args: cobra.ExactArgs(1), Hidden: true,
		Short: "Write an image beside this machine's own, which checks it, and print what it is",
	}
	cmdutil.AddOutputFlag(c)
	stage := AddStageFlags(c)
	c.RunE = func(c *cobra.Command, args []string) error {
		found, _, err := stage(args[0])
		if err != nil {
			return err
		}
		return api.WriteJSON(c.OutOrStdout(), found)
	}
	return c
}

// newRolloutPublishedCommand is what the agent asks, as a process of its own, of the tag that the site follows.
func newRolloutPublishedCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "published TAG", Args: cobra.ExactArgs(1), Hidden: true,
		Short: "Print what a tag names, and what the holder of this machine's cosign-key says of it",
	}
	cmdutil.AddOutputFlag(c)
	options := cmdutil.AddSourceFlags(c)
	c.RunE = func(c *cobra.Command, args []string) error {
		o, err := options()
		if err != nil {
			return err
		}
		source, err := image.Parse(args[0])
		if err != nil {
			return cmdutil.UsageError(err)
		}
		if source, err = pinSource(c, source, &o); err != nil {
			return err
		}
		published, err := staging.Inspect(c.Context(), source, o)
		if err != nil {
			return cmdutil.OSError(err)
		}
		return api.WriteJSON(c.OutOrStdout(), published)
	}
	return c
}

// pinSource resolves a source to its current digest, and applies this machine's image policy to o.
func pinSource(c *cobra.Command, source image.Source, o *image.Options) (image.Source, error) {
	policy, err := machinePolicy(c, nil, o.Key == nil)
	if err != nil {
		return source, err
	}
	policy.Apply(o)
	source, err = source.Pin(c.Context(), *o)
	return source, cmdutil.OSError(err)
}

// stageLocally stages an image on this machine as the target of a rollout.
func stageLocally(c *cobra.Command, ref string, o image.Options) (found rollout.Image, err error) {
	source, err := image.Parse(ref)
	if err != nil {
		return found, cmdutil.UsageError(err)
	}
	m, boot, err := bootedMachine()
	if err != nil {
		return found, err
	}
	if source, err = pinSource(c, source, &o); err != nil {
		return found, err
	}
	if source, o, err = newStager(m).Share(c.Context(), source, o, c.ErrOrStderr()); err != nil {
		return found, cmdutil.OSError(err)
	}
	progress := cmdutil.StartMeter(c.Context(), c.ErrOrStderr())
	defer progress.Close()
	found, err = newStager(m).Stage(c.Context(), source, boot.Image, o, progress)
	return found, cmdutil.OSError(cmdutil.WrapInterrupted(err, "the site runs what it did before"))
}

// newRolloutUSBCommand is what the agent asks, as a process of its own, when somebody has plugged in a stick.
func newRolloutUSBCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "stick", Args: cobra.NoArgs, Hidden: true,
		Short: "Copy the image on a stick to where other machines of the site can have it, and print what it is",
	}
	cmdutil.AddOutputFlag(c)
	options := cmdutil.AddSourceFlags(c)
	c.RunE = func(c *cobra.Command, _ []string) error {
		o, err := options()
		if err != nil {
			return err
		}
		policy, err := machinePolicy(c, nil, true)
		if err != nil {
			return err
		}
		policy.Apply(&o)
		m, boot, err := bootedMachine()
		if err != nil {
			return err
		}
		found, err := newStager(m).ImportUSB(c.Context(), boot.Image, o)
		if err != nil {
			return cmdutil.OSError(err)
		}
		return api.WriteJSON(c.OutOrStdout(), found)
	}
	return c
}
