package cli

import (
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/roles/rollout"
)

// localStager prepares a command to stage images. It is nil on platforms that cannot run a node.
var localStager func(*cobra.Command) cmdutil.StageFunc

func newRolloutStartCommand() *cobra.Command {
	var now, wait bool
	c := cmdutil.AllowRemote(&cobra.Command{
		Use: "start IMAGE|BUNDLE", Args: cobra.ExactArgs(1),
		Short: "Start rolling out an OS image or a bundle (on a master)",
		Long: `Set upgrade.release in the site's configuration to an OS image or a bundle, and
start its rollout. The other keys of upgrade set its window, pace and soak time.

` + cmdutil.ReferenceForms + `

This master (with --site, any master) first stages the image and checks its
signature, contents and size. The other nodes then fetch it from that master. A
tag is resolved once, so every node gets the same digest.

A bundle's application is installed with Helm after all nodes have upgraded. If it
is not healthy within upgrade.health_deadline, the previous application is restored
and the rollout halts. No node reboots for a bundle without a new OS.

The command refuses (exit code 4) on a worker, if the configuration has
upgrade.follow, or if the image has an earlier minor version of K3s, or would skip
a minor version or a required release of etcd.`,
		Example: `  muster rollout start registry.example/os:v8 --wait
  muster rollout start registry.example/shop:v9 --now
  muster rollout start ocifile:muster-os.tar`,
	})
	c.Flags().BoolVar(&now, "now", false, nowUsage)
	c.Flags().BoolVar(&wait, "wait", false, "follow the rollout until it finishes, like muster rollout status --watch")
	output := cmdutil.AddOutputFlag(c)
	var stage cmdutil.StageFunc
	if localStager != nil {
		stage = localStager(c)
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		cmdutil.RequireMaster(c)
		// Check that this machine may start a rollout before fetching anything.
		current, err := cmdutil.Call(c, api.ChangeRollout, api.RolloutRequest{Action: api.RolloutStart})
		if err != nil {
			return err
		}
		target := rollout.Image{Source: args[0]}
		if site, _ := cmdutil.Target(c); site != "" {
			fmt.Fprintln(c.ErrOrStderr(), "A master is fetching and verifying the image. This may take a few minutes.")
		} else if target, err = stage(args[0], current.LimitRate); err != nil {
			return err
		}
		resp, err := cmdutil.Call(c, api.ChangeRollout, api.RolloutRequest{Action: api.RolloutStart, Target: &target, Now: now})
		if err != nil {
			return err
		}
		for _, line := range slices.Concat(resp.Edits, resp.Interruptions.Describe()) {
			fmt.Fprintln(c.ErrOrStderr(), line)
		}
		switch {
		case wait:
			return watchRollout(c, *output)
		case output.IsStructured():
			return output.Encode(c.OutOrStdout(), resp)
		}
		return cmdutil.Printf(c, "Started the rollout of %s. Run `muster rollout status --watch` to follow it.\n",
			cmdutil.ImageName(resp.Target.Version, resp.Target.Digest))
	}
	return c
}
