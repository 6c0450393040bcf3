package cli

import (
	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
)

func newStatusCommand() *cobra.Command {
	return fanOutQuery(queryCommand(&cobra.Command{
		Use: "status", Args: cobra.NoArgs,
		Short: "Show this node's role and address, and the site's quorum and health",
		Example: `  muster status
  muster --site berlin --node kiosk-7 status -o yaml`,
	}, queryEndpoint(api.GetStatus), api.WriteStatus))
}
