package cli

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
)

func newNodeApproveCommand() *cobra.Command {
	return queryCommand(&cobra.Command{
		Use: "approve NODE", Args: cobra.ExactArgs(1),
		Short: "Allow a node to be promoted to master (on a master)",
		Long: `Allow a node to be promoted to master. An approved node can also store the backups
of a single master, and help to unlock other nodes' encrypted disks.

The token only admits a node as a worker. The initial members, and nodes that
join in the site's first hour, are approved automatically. Configuring the site
ends this period early. ` + "`muster nodes`" + ` marks other nodes as unapproved.
` + "`muster policy set promote_unapproved=true`" + ` turns this check off.

NODE is a hostname or peer ID. A new node chooses its own name, so prefer the ID
that ` + "`muster status`" + ` prints on the machine itself.`,
		Example:           "  muster node approve kiosk-7",
		ValidArgsFunction: completeNodes,
	}, func(ctx context.Context, c *api.Client, args []string) (api.Approval, error) {
		return api.Call(ctx, c, api.ApproveNode, api.ApprovalRequest{Node: args[0]})
	}, func(w io.Writer, a api.Approval) error {
		_, err := fmt.Fprintf(w, "%s (%s) is approved for promotion to master.\n", a.Hostname, a.ID)
		return err
	})
}
