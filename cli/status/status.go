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
	c := cmdutil.AllowRemote(&cobra.Command{
		Use: "status", Args: cobra.NoArgs,
		Short: "Show this node's role and image, and the site's quorum and health",
		Example: `  muster status
  muster status -o wide
  muster --site berlin --node kiosk-7 status -o yaml`,
	})
	output := cmdutil.AddOutputFlag(c, cmdutil.FormatWide)
	c.RunE = func(c *cobra.Command, _ []string) error {
		s, err := cmdutil.Call(c, api.GetStatus, nil)
		if err != nil {
			return err
		}
		if *output == cmdutil.FormatWide {
			return api.WriteStatusWide(c.OutOrStdout(), s)
		}
		return cmdutil.Print(c, *output, s, api.WriteStatus)
	}
	return fanout.Query(c)
}
