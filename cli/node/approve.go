package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
)

func newApproveCommand() *cobra.Command {
	var req api.ApprovalRequest
	ttl := cmdutil.DayDuration(24 * time.Hour)
	c := &cobra.Command{
		Use: "approve {ID | --lan N}", Args: cobra.MaximumNArgs(1),
		Short: "Let a pending machine join the site (on a master)",
		Long: `Let a machine join that p2p.join does not admit. Until then it is pending, and gets
nothing from the site. A member can read the workers' secrets and can become a master.

` + "`muster nodes`" + ` lists pending machines. They report their own serial numbers and MAC
addresses, so compare the ID with the one on the machine's console if you can.

--lan approves machines in advance: the next N that a master finds on its own LAN.
It replaces the previous --lan. --for 0 withdraws an approval that was not used.`,
		Example: `  muster node approve 12D3KooW…
  muster --site berlin node approve --lan 1 --for 7d`,
		ValidArgsFunction: cmdutil.CompleteOne(api.GetNodes, func(n api.Node) string {
			if n.Pending == nil {
				return ""
			}
			return n.ID
		}),
	}
	c.Flags().IntVar(&req.Machines, "lan", 0, "admit this many machines on the LAN, whatever their IDs")
	c.Flags().Var(&ttl, "for", "how long the approval lasts, at most 90d")
	return cmdutil.QueryCommand(c, func(ctx context.Context, client *api.Client, args []string) (api.Approval, error) {
		if (len(args) == 1) == c.Flags().Changed("lan") {
			return api.Approval{}, cmdutil.UsageError(errors.New("give either a machine's ID or --lan N"))
		}
		if req.Machines < 0 || ttl < 0 {
			return api.Approval{}, cmdutil.UsageError(errors.New("--lan and --for cannot be negative"))
		}
		req := req // with --sites, this function runs concurrently
		req.Hours = int((time.Duration(ttl) + time.Hour - 1) / time.Hour)
		if len(args) == 1 {
			req.ID = args[0]
		}
		return api.Call(ctx, client, api.ApproveNode, req)
	}, func(w io.Writer, a api.Approval) error {
		_, err := fmt.Fprintln(w, a)
		return err
	})
}
