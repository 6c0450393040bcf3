package cli

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/roles/rollout"
)

// localStageFlags adds the image source flags to a command. It is nil on platforms that cannot run a node.
var localStageFlags func(*cobra.Command) cmdutil.StageFunc

func newRolloutStartCommand() *cobra.Command {
	target := rollout.NewTarget(rollout.Image{})
	var wait bool
	var only, first map[string]string
	onFailure := "halt"
	c := cmdutil.AllowRemote(&cobra.Command{
		Use: "start IMAGE|BUNDLE", Args: cobra.ExactArgs(1),
		Short: "Start rolling out an OS image or a bundle (on a master)",
		Long: `Start rolling out an OS image or a bundle to the site. Nodes reboot within
upgrade.window. If the site's configuration has upgrade.release, this overrides it
until that key changes.

` + cmdutil.ReferenceForms + `

This master (with --site, any master) first stages the image and checks its
signature, contents and size. The other nodes then fetch it from that master. A
tag is resolved once, so every node gets the same digest. --insecure, --mirror,
--key and --cache apply only to this node.

A bundle's application is installed with Helm after all nodes have upgraded. If it
is not healthy within upgrade.health_deadline, the previous application is restored
and the rollout halts. No node reboots for a bundle without a new OS.

--first and --only select nodes by name, role (master or worker) and model. --only
cannot be used with a bundle.

The command refuses (exit code 4) on a worker, or if the image would skip a minor
version of K3s.`,
		Example: `  muster rollout start registry.example/os:v8 --wait
  muster rollout start registry.example/os:v8 --max-unavailable 10% --limit-rate 2M
  muster rollout start registry.example/os:v8 --now
  muster rollout start registry.example/shop:v9 --soak 5m --wait
  muster rollout start ocifile:muster-os.tar --only model=NUC8`,
	})
	f := c.Flags()
	f.TextVar(&target.MaxUnavailable, "max-unavailable", target.MaxUnavailable,
		"`COUNT` or percentage of workers that may be unavailable at once")
	f.DurationVar(&target.Soak, "soak", target.Soak, "how long a node or application must stay healthy before the rollout continues")
	f.BoolVar(&target.Now, "now", false, "proceed even outside the maintenance window")
	f.StringToStringVar(&first, "first", nil, "upgrade nodes that match `KEY=VALUE` before others of their role")
	f.StringToStringVar(&only, "only", nil, "upgrade only nodes that match `KEY=VALUE`")
	f.StringVar(&onFailure, "on-failure", onFailure, "`ACTION` when a node or application fails: halt, or undo to roll back upgraded nodes")
	f.BoolVar(&wait, "wait", false, "follow the rollout until it finishes, like muster rollout watch")
	cmdutil.CompleteChoices(c, "on-failure", "halt", "undo")
	output := cmdutil.AddOutputFlag(c)
	var take cmdutil.StageFunc
	if localStageFlags != nil {
		take = localStageFlags(c)
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		if onFailure != "halt" && onFailure != "undo" {
			return cmdutil.UsageError(fmt.Errorf("invalid --on-failure %q: must be halt or undo", onFailure))
		}
		target.UndoOnFailure, target.Only, target.First = onFailure == "undo", only, first
		cmdutil.RequireMaster(c)
		// Check that this machine may start a rollout before fetching anything.
		_, err := cmdutil.Call(c, api.ChangeRollout, api.RolloutRequest{Action: api.RolloutStart})
		if err != nil {
			return err
		}
		if site, _ := cmdutil.Target(c); site != "" {
			target.Image, err = remoteImage(c, args[0])
		} else {
			target.Image, target.LimitRate, err = take(args[0])
		}
		if err != nil {
			return err
		}
		resp, err := cmdutil.Call(c, api.ChangeRollout, api.RolloutRequest{Action: api.RolloutStart, Target: &target})
		switch {
		case err != nil:
			return err
		case wait:
			return watchRollout(c, *output)
		case output.IsStructured():
			return output.Encode(c.OutOrStdout(), resp)
		}
		return cmdutil.Printf(c, "Started the rollout of %s. Run `muster rollout watch` to follow it.\n",
			cmdutil.ImageName(resp.Target.Version, resp.Target.Digest))
	}
	return c
}

// remoteImage returns an unresolved image, which the remote master fetches and verifies.
func remoteImage(c *cobra.Command, ref string) (rollout.Image, error) {
	for _, flag := range []string{"insecure", "mirror", "key", "cache", "limit-rate"} {
		if c.Flags().Changed(flag) {
			return rollout.Image{}, cmdutil.UsageError(fmt.Errorf(
				"--%s cannot be used with --site; the remote master uses its own configuration", flag))
		}
	}
	_, err := fmt.Fprintln(c.ErrOrStderr(), "A master is fetching and verifying the image. This may take a few minutes.")
	return rollout.Image{Source: ref}, err
}
