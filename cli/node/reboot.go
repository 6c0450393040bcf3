package node

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
)

// rebootLocal reboots this machine immediately. It is nil on platforms that cannot run a node.
var rebootLocal func(context.Context) error

func newRebootCommand() *cobra.Command {
	var req api.RebootRequest
	c := cmdutil.AllowRemote(&cobra.Command{
		Use: "reboot",
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) > 0 { // as for the other commands of `muster node`
				return errors.New("run this on the node, or select the node with --site and --node")
			}
			return nil
		},
		Short: "Reboot this node when it is safe for the site",
		Long: `Queue a coordinated reboot of this node. Nodes reboot one at a time, each after
the previous one is healthy again; a master reboots only while all other masters
are healthy. The reboot waits for upgrade.window, for the end of a pause and, with
two masters, for their witness. The command returns immediately. ` + "`muster why`" + `
shows what the reboot is waiting for.

A machine that is not part of a site reboots immediately.`,
		Example: `  muster node reboot
  muster node reboot --cancel
  muster --site berlin --node kiosk-7 node reboot`,
	})
	c.Flags().BoolVar(&req.Cancel, "cancel", false, "cancel a queued reboot")
	c.Flags().BoolVar(&req.Force, "force", false, "reboot even into an image that another node rolled back from")
	c.Flags().BoolVar(&req.Now, "now", false, "do not wait for the maintenance window, the end of a pause or the witness")
	c.Flags().BoolVar(&req.IgnoreBudgets, "ignore-budgets", false,
		"override PodDisruptionBudgets for an hour; a reboot that one is holding up goes ahead instead of a new one")
	c.MarkFlagsMutuallyExclusive("cancel", "force")
	c.MarkFlagsMutuallyExclusive("cancel", "ignore-budgets")
	c.MarkFlagsMutuallyExclusive("cancel", "now")
	output := cmdutil.AddOutputFlag(c)
	c.RunE = func(c *cobra.Command, _ []string) error {
		site, node := cmdutil.Target(c)
		if site != "" && node == "" {
			return cmdutil.UsageError(errors.New("--node is required with --site"))
		}
		state, err := cmdutil.Call(c, api.Reboot, req)
		if err != nil {
			return err
		}
		if site != "" && !state.Requested && !req.Cancel {
			return fmt.Errorf("run `muster node reboot` on the node itself: %s", state.Conditions.Paragraph())
		}
		err = cmdutil.Print(c, *output, state, func(w io.Writer, s api.RebootState) error {
			_, err := fmt.Fprintln(w, cmdutil.DescribeReboot(s, req.Cancel))
			return err
		})
		if err != nil || state.Requested || req.Cancel {
			return err
		}
		return rebootLocal(c.Context())
	}
	return c
}
