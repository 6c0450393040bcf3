// Package status implements `muster status`, which shows the state of a node and its site.
package status

import (
	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/fanout"
)

// NewCommand returns `muster status`.
func NewCommand() *cobra.Command {
	return fanout.Query(cmdutil.QueryCommand(&cobra.Command{
		Use: "status", Args: cobra.NoArgs,
		Short: "Show this node's role and address, and the site's quorum and health",
		Example: `  muster status
  muster --site berlin --node kiosk-7 status -o yaml`,
	}, cmdutil.QueryEndpoint(api.GetStatus), api.WriteStatus))
}
