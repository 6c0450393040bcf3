package fleet

import (
	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/fleetutil"
	"github.com/muster-edge/muster/fleet"
)

func newRenameCommand() *cobra.Command {
	return &cobra.Command{
		Use: "rename OLD NEW", Args: cobra.ExactArgs(2),
		Short: "Rename a site in the fleet directory",
		Long: `Rename a site's row in ` + fleet.InventoryFile + `, its overlays, and what Muster has recorded about it.
This also completes a rename that was begun by hand. The site itself does not change.

The token and the recovery keys are encrypted together with the site's name, so this
needs an admin's key, and ` + "`git mv`" + ` is not enough.`,
		Example: "  muster fleet rename shop-0042 harbour",
		RunE: func(c *cobra.Command, args []string) error {
			cfg, dir, err := fleetutil.OpenDirectory()
			if err != nil {
				return err
			}
			if err := dir.Rename(args[0], args[1]); err != nil {
				return err
			}
			return cmdutil.Printf(c, "Renamed %s to %s. Commit %s, and print the site's kubeconfigs again.\n",
				args[0], args[1], cfg.SitesDir())
		},
	}
}
