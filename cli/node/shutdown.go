package node

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/roles"
)

func newShutdownCommand() *cobra.Command {
	return ShutdownCommand(api.ShutdownRequest{}, &cobra.Command{
		Short: "Stop this node's pods and power it off",
		Long: `Drain this node, stop its remaining pods gracefully, and power it off. A master
is not replaced until it has booted again. If the site needs the node for
quorum, the command asks for confirmation, and does not drain it.`,
		Example: "  muster --site berlin --node kiosk-7 node shutdown",
	})
}

// ShutdownCommand makes c power off what req names: one node, or the whole site.
func ShutdownCommand(req api.ShutdownRequest, c *cobra.Command) *cobra.Command {
	c.Use = "shutdown"
	c.Args = cobra.NoArgs
	confirm := cmdutil.AddConfirmFlags(cmdutil.AllowRemote(c))
	c.Flags().DurationVar(&req.Timeout, "timeout", api.DefaultShutdownTimeout, "time after which the applications are killed")
	c.RunE = func(c *cobra.Command, _ []string) error {
		if site, node := cmdutil.Target(c); site != "" && node == "" && !req.Site {
			return cmdutil.UsageError(errors.New("select the node with --node"))
		}
		plan, err := cmdutil.Call(c, api.ShutDown, req)
		if err != nil {
			return err
		}
		fmt.Fprintf(c.ErrOrStderr(), "This powers off %s. Muster cannot power a machine on.\n", roles.JoinNames(plan.Nodes))
		if plan.LosesQuorum {
			fmt.Fprintln(c.ErrOrStderr(), "The site has no master to spare, so Kubernetes may be without quorum until this one is back.")
		}
		if req.Site || plan.LosesQuorum || confirm.DryRun() {
			if proceed, err := confirm.Ask(c); !proceed {
				return err
			}
		}
		req.Confirm = true
		req.LoseQuorum = plan.LosesQuorum || confirm.Confirmed()
		result, err := cmdutil.Call(c, api.ShutDown, req)
		for _, name := range result.Nodes {
			fmt.Fprintf(c.OutOrStdout(), "%s: %s\n", name, cmp.Or(result.Problems[name], "applications stopped; powering off"))
		}
		if len(result.Problems) > 0 {
			return errors.New("the shutdown was not clean. The nodes that answered are powering off regardless")
		}
		return err
	}
	return c
}
