package fleet

import (
	"slices"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/fleetutil"
	"github.com/muster-edge/muster/fleet"
)

func newAddCommand() *cobra.Command {
	return &cobra.Command{
		Use: "add [NAME LABEL=VALUE...]", Args: cobra.ArbitraryArgs,
		Short: "Add a site, and create its token",
		Long: `Add a row to ` + fleet.InventoryFile + ` in the fleet directory, with a value for each of its labels.
Then create a token for each new row, including those that you have written yourself.

The label "ring" orders the sites for every change. The label "boxes" is the number
of a site's machines: it forms once all have met, and up to three become masters.
Two masters use the first relay as their witness; without a relay, a site of two has
one master. The files can override all that.`,
		Example: `  muster fleet add shop-1 ring=0 boxes=2
  muster fleet add    # after you have pasted many rows`,
		RunE: addSites,
	}
}

func addSites(c *cobra.Command, args []string) error {
	cfg, dir, err := fleetutil.OpenDirectory()
	if err != nil {
		return err
	}
	key, err := cfg.Key()
	if err != nil {
		return err
	}
	name := "NAME"
	if len(args) > 0 {
		name = args[0]
		if err := dir.AddRow(name, args[1:]); err != nil {
			return err
		}
	}
	added, err := dir.Enrol(c.Context())
	if err != nil {
		return err
	}
	warnAboutFiles(c, added)
	var names []string
	for _, s := range added {
		names = append(names, s.Site.Name)
	}
	fleetutil.SendSites(c, cfg, names...)
	if slices.ContainsFunc(added, func(s fleet.Desired) bool { return !s.HasUser(key.ID().String()) }) {
		cmdutil.Warnf(c, "p2p.users does not list this machine's key, %s, so you cannot reach the new sites from here.",
			key.ID())
	}
	err = cmdutil.Printf(c, "Sites: %d added, %d already known.\n", len(added), len(dir.Sites())-len(added))
	if err != nil || len(added) == 0 {
		return err
	}
	return cmdutil.Printf(c, "Write the settings and secrets, and then flash each machine:\n"+
		"  sops --config %s edit %s\n  muster fleet cloud-config %s | %s\n",
		dir.Path(".sops.yaml"), dir.Path("sites/"+name+".sops.yaml"), name, flashFromPipe)
}
