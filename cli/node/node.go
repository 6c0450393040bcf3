// Package node implements `muster node`, which lists and manages a site's nodes.
package node

import (
	"errors"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/fanout"
	"github.com/muster-edge/muster/roles"
)

// NewCommand returns `muster node`, which lists and manages the site's nodes.
func NewCommand() *cobra.Command {
	parent := listNodesCommand(&cobra.Command{
		Use: "node", Aliases: []string{"nodes"},
		Short: "List and manage the site's nodes (alias: nodes)",
		Long: `List the site's nodes as this node sees them, or manage them with a subcommand.

REASON identifies the condition that a node reports; ` + "`muster why`" + ` on that node
explains it. -o wide adds more columns, including the node's ID and the PATH to it:
self, direct (over the mesh), relay (through another node), lan (Kubernetes does
not use the mesh), idle (on this LAN, and not used yet) or none.`,
		Example: `  muster nodes
  muster --site berlin nodes -o wide
  muster node remove kiosk-7`,
	})
	parent.AddCommand(
		listNodesCommand(&cobra.Command{Use: "list", Short: "List the site's nodes"}),
		cmdutil.AllowRunDir(changeCommand(&cobra.Command{
			Use: "leave", Args: cobra.NoArgs,
			Short: "Remove this node from the site",
			Long: `Remove this node from the site. K3s stops, and the node's etcd member and
Kubernetes Node are deleted. If it is a master, an available worker is promoted.
The command refuses (exit code 4) if the site would lose quorum.`,
			Example: "  muster node leave",
		}, roles.RequestLeave)),
		cmdutil.AllowRemote(changeCommand(&cobra.Command{
			Use: "remove NODE", Args: cobra.ExactArgs(1),
			Short: "Remove a permanently lost node (on a master)",
			Long: `Remove a permanently lost node. NODE is a hostname or peer ID. Its mesh address
is never reused. If the machine may be compromised, use ` + "`muster node revoke`" + `.
The command refuses (exit code 4) if the site would lose quorum.

The node's local volumes are lost. An admin must confirm that, at the prompt or
with --lose-volumes. Muster then deletes their claims and pods, so that a
StatefulSet or an operator starts over on another node. This also works for a
node that has already left or was revoked.`,
			Example: `  muster node remove kiosk-7 --dry-run
  muster node remove kiosk-7 --yes --lose-volumes shop/data-db-0`,
		}, roles.RequestRemove)),
		cmdutil.AllowRemote(changeCommand(&cobra.Command{
			Use: "replace NODE", Args: cobra.ExactArgs(1),
			Short: "Give a master's role to a worker (on a master)",
			Long: `Promote a worker to replace the master NODE, without waiting for
p2p.replace_after. The replaced master rejoins as a worker. The command refuses
(exit code 4) if the site would lose quorum or no online worker is eligible.
One of two masters that is offline needs no worker: the other continues alone.

For a machine that will not return, use ` + "`muster node remove`.",
			Example: "  muster node replace kiosk-2",
		}, roles.RequestReplace)),
		cmdutil.AllowRemote(newOutOfServiceCommand()),
		newApproveCommand(),
		cmdutil.AllowRemote(newRevokeCommand()),
		newRecoveryKeyCommand(),
		newRebootCommand(), newShutdownCommand(),
	)
	return parent
}

// listNodesCommand makes c print the site's nodes.
func listNodesCommand(c *cobra.Command) *cobra.Command {
	output := cmdutil.AddOutputFlag(c, cmdutil.FormatWide)
	c.Args = cobra.NoArgs
	c.RunE = func(c *cobra.Command, _ []string) error {
		nodes, err := cmdutil.Call(c, api.GetNodes, nil)
		if err != nil {
			return err
		}
		if *output == cmdutil.FormatWide {
			return api.WriteNodesWide(c.OutOrStdout(), nodes)
		}
		return cmdutil.Print(c, *output, nodes, api.WriteNodes)
	}
	return fanout.Query(cmdutil.AllowRemote(c))
}

// changeCommand makes c show the plan for a membership change, request the change once it is confirmed, and wait.
func changeCommand(c *cobra.Command, do roles.Request) *cobra.Command {
	output := cmdutil.AddOutputFlag(c)
	confirm := cmdutil.AddConfirmFlags(c)
	timeout := c.Flags().Duration("timeout", 10*time.Minute, cmdutil.TimeoutUsage)
	cancel := c.Flags().Bool("cancel", false, "cancel an earlier request that has not started yet")
	c.MarkFlagsMutuallyExclusive("cancel", "yes")
	c.MarkFlagsMutuallyExclusive("cancel", "dry-run")
	var loseVolumes []string
	if do != roles.RequestReplace {
		cmdutil.AddLoseVolumesFlag(c, &loseVolumes)
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		req := api.ChangeRequest{Action: do, Node: cmdutil.OptionalArg(args), Cancel: *cancel, LoseVolumes: loseVolumes}
		if !req.Cancel {
			plan, err := cmdutil.RunChange(c, req, *timeout)
			if err != nil {
				return err
			}
			if plan.State != api.ChangePlanned && !confirm.Confirmed() { // it was requested earlier; --yes waits for it
				return cmdutil.Print(c, *output, plan, api.WriteChange)
			}
			if len(plan.Volumes) > 0 && !confirm.Confirmed() { // --yes alone gives up no volume
				req.LoseVolumes = plan.Volumes
				confirm.RequireWord(plan.Hostname)
			}
			if proceed, err := cmdutil.ConfirmPlan(c, confirm, *output, plan, api.WriteChange); !proceed {
				return err
			}
			if req.Node != "" {
				req.Node = plan.ID // the name may refer to another node by now
			}
		}
		req.Confirm = true
		done, err := cmdutil.RunChange(c, req, *timeout)
		if output.IsStructured() && (err == nil || done.ID != "") { // print the progress even after a timeout
			return errors.Join(err, output.Encode(c.OutOrStdout(), done))
		}
		if err != nil {
			return err
		}
		return api.WriteChange(c.OutOrStdout(), done)
	}
	if do != roles.RequestLeave {
		c.ValidArgsFunction = cmdutil.CompleteNodes
	}
	return c
}
