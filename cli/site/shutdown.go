package site

import (
	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/node"
)

func newShutdownCommand() *cobra.Command {
	return node.ShutdownCommand(api.ShutdownRequest{Site: true}, &cobra.Command{
		Short: "Stop all pods and power off every node (on a master)",
		Long: `Stop the pods on all nodes gracefully, and power the machines off. Everything
starts again at power-on. The command evicts no pod, needs no quorum, and waits
for no maintenance window, gate or PodDisruptionBudget.

It exits with 1 if a node is unreachable or a pod had to be killed. The nodes that
it has reached power off regardless.`,
		Example: "  muster site shutdown --yes --timeout 90s",
	})
}
