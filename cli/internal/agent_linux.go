package internal

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/machine"
	"github.com/muster-edge/muster/deploy/hostos"
	"github.com/muster-edge/muster/node"
	"github.com/muster-edge/muster/node/controller/network/iface"
	"github.com/muster-edge/muster/node/staging"
)

// newTiebreakerCommand returns the hidden command that runs the proxy for etcd's third member.
func newTiebreakerCommand() *cobra.Command {
	return &cobra.Command{
		Use: node.TiebreakerProxyCommand + " FILE", Args: cobra.ExactArgs(1),
		Short: "Run the proxy for etcd's third member (run by the agent)",
		RunE:  func(c *cobra.Command, args []string) error { return node.ServeTiebreakerProxy(c.Context(), args[0]) },
	}
}

// newWithdrawCommand returns the hidden command that runs when the package is removed.
func newWithdrawCommand() *cobra.Command {
	return &cobra.Command{
		Use: "withdraw", Args: cobra.NoArgs,
		Short: "Stop all of the node's processes and keep its files",
		RunE: func(c *cobra.Command, _ []string) error {
			log, err := cmdutil.NewLogger("text", "warn")
			if err != nil || !hostos.Local().IsJoined() { // any K3s here is not managed by Muster
				return err
			}
			ctx, cancel := context.WithTimeout(c.Context(), machine.PlanTimeout) // a hung agent must not block the removal
			defer cancel()
			s, statusErr := api.Call(ctx, cmdutil.Client(c), api.GetStatus, nil)
			if statusErr == nil && s.Members > 1 && !machine.HasLeft(c) {
				fmt.Fprintln(c.ErrOrStderr(),
					"This node is still a member of its site. Run `muster node remove` on a master to remove it.")
			}
			return errors.Join(hostos.Teardown(c.Context(), cmdutil.RunDir(c), log), iface.RemovePermanentVIP())
		},
	}
}

// newStagingWorkerCommand returns the hidden command that runs the agent's staging worker.
func newStagingWorkerCommand() *cobra.Command {
	return &cobra.Command{
		Use: staging.WorkerCommand, Args: cobra.NoArgs,
		Short: "Download and stage an image (run by the agent)",
		RunE: func(c *cobra.Command, _ []string) error {
			return machine.NewStager(machine.Local()).ServeWorker(c.Context())
		},
	}
}
