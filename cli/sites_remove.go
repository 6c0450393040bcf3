package cli

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/fleet"
)

func newSitesRemoveCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "remove NAME", Args: cobra.ExactArgs(1),
		Short: "Remove a site from the fleet directory",
		Long: `Delete a site's row in ` + fleet.InventoryFile + `, its overlays, and what Muster has recorded about it.
Its machines keep running, with their data, secrets and users.`,
		Example: `  muster sites remove shop-0042`,
	}
	confirm := cmdutil.AddConfirmFlags(c)
	c.RunE = func(c *cobra.Command, args []string) error {
		name := args[0]
		cfg, dir, err := openDefaultDirectory()
		if err != nil {
			return err
		}
		files, err := dir.FilesOf(name)
		if err != nil {
			return err
		}
		fmt.Fprintf(c.ErrOrStderr(), "This deletes: %s.\n", strings.Join(append(files, "the row of "+name), ", "))
		fmt.Fprintln(c.ErrOrStderr(), "The site's machines keep running, with their data, secrets and users.")
		if proceed, err := confirm.Ask(c); !proceed {
			return err
		}
		if err := dir.Remove(name); err != nil {
			return err
		}
		if rest, err := openDirectory(cfg); err == nil && rest.HasBase() {
			if _, err := rest.Stored(); err != nil { // it may have been the last site with a label
				warnf(c, "%v.", err)
			}
		}
		return cmdutil.Printf(c, "Removed %s. Commit %s.\n", name, cfg.SitesDir())
	}
	return c
}
