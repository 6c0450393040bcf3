package fleet

import (
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/fleetutil"
	"github.com/muster-edge/muster/fleet"
)

func newRemoveCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "remove NAME", Args: cobra.ExactArgs(1),
		Short: "Remove a site from the fleet directory, and optionally erase its machines",
		Long: `Delete a site's row in ` + fleet.InventoryFile + `, its overlays, and what Muster has recorded about it.
Its machines keep running, with their data, secrets and users, but the relays and
the witness no longer serve them. That is permanent: a site returns with a new token.

With --erase, every machine first destroys its data and its configuration. All of them
must be reachable, and run Muster's OS. You must type the site's name, or repeat it
with --confirm; --yes is not enough. Make a last backup of the application first, and
keep its password, which may be in one of the deleted overlays.`,
		Example: `  muster fleet remove shop-0042
  muster fleet remove shop-0042 --erase    # the shop has closed`,
	}
	confirm := cmdutil.AddConfirmFlags(c)
	erase := c.Flags().Bool("erase", false, "erase the site's machines")
	confirmed := c.Flags().String("confirm", "", "with --erase and --yes, the site's `NAME` again")
	c.RunE = func(c *cobra.Command, args []string) error {
		name := args[0]
		if *erase && confirm.Confirmed() && *confirmed != name {
			return cmdutil.RefusedError(errors.New("--yes alone erases no site; repeat its name with --confirm"))
		}
		cfg, dir, err := fleetutil.OpenDirectory()
		if err != nil {
			return err
		}
		files, err := dir.FilesOf(name)
		if err != nil {
			return err
		}
		var machines *erasure
		effect := "The site's machines keep running, with their data, secrets and users.\n" +
			"They lose the relays and the witness, which deny the site's token permanently."
		if *erase {
			if machines, err = planErasure(c, cfg, dir, name); err != nil {
				return err
			}
			effect = machines.Describe()
			confirm.RequireWord(name)
		}
		fmt.Fprintf(c.ErrOrStderr(), "This deletes %s.\n%s\n", strings.Join(append(files, "the site's row"), ", "), effect)
		if proceed, err := confirm.Ask(c); !proceed {
			return err
		}
		if *erase {
			if err := machines.run(); err != nil {
				return err
			}
		}
		if err := dir.Remove(name); err != nil {
			return err
		}
		if rest, err := fleet.OpenDirectory(cfg); err == nil && rest.HasBase() {
			if _, err := rest.Stored(); err != nil { // it may have been the last site with a label
				cmdutil.Warnf(c, "%v.", err)
			}
		}
		err = cmdutil.Printf(c, "Removed %s. Commit %s.\n", name, cfg.SitesDir())
		if !fleetutil.SendDenials(c, dir) {
			return cmdutil.TimeoutError(errors.New("a relay may still serve the site. Run `muster relay sync` later"))
		}
		return err
	}
	return c
}
