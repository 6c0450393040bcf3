package cli

import (
	"cmp"
	"errors"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/remote"
	"github.com/muster-edge/muster/roles"
)

func newLoginCommand() *cobra.Command {
	var name string
	var replace bool
	c := cmdutil.AllowFlags(&cobra.Command{
		Use: "login [FILE]", Args: cobra.MaximumNArgs(1),
		Short: "Set up remote access to a site",
		Long: `Set up remote access to a site from this machine, typically a laptop.

Without FILE, print this machine's public key, and how an admin enrols it in a
fleet or in one site. For one site, ` + "`muster user add`" + ` prints a site file without
secrets. Pass it as FILE (- for standard input). Other commands then accept
--site.

With --site and --node, pin the nodes and the generation that this pinned master
reports, whatever other machines say. They then get the site's secrets.`,
		Example: `  muster login
  muster login berlin.json
  muster --site berlin nodes
  muster --site berlin --node kiosk-2 login    # kiosk-2 has replaced the lost master`,
		ValidArgsFunction: cobra.FixedCompletions([]string{"json"}, cobra.ShellCompDirectiveFilterFileExt),
	}, cmdutil.SiteFlag, cmdutil.NodeFlag)
	c.Flags().StringVar(&name, "name", "", "local `NAME` for the site (default: the name in FILE)")
	c.Flags().BoolVar(&replace, "replace", false, "replace the file of another site that has the same name")
	c.RunE = func(c *cobra.Command, args []string) error {
		clientConfig, err := remote.DefaultConfig()
		if err != nil {
			return err
		}
		if site, node := cmdutil.Target(c); node != "" || c.Flags().Changed("site") {
			if node == "" || len(args) > 0 || name != "" {
				return cmdutil.UsageError(errors.New("login with --site requires --node, and accepts neither FILE nor --name"))
			}
			if err := clientConfig.RefreshSite(c.Context(), site, node); err != nil {
				return err
			}
			return confirmLogin(c, site)
		}
		key, err := clientConfig.Key()
		if err != nil {
			return err
		}
		if len(args) == 0 {
			return cmdutil.Printf(c, `The key of this machine is %s.

For a fleet, ask an admin to add this to p2p.users, and to apply the change:

  - {name: %s, role: viewer, key: %[1]s}

Then set $%[3]s to your copy of the fleet's directory, and run muster fleet.

For a single site, ask an admin to run this, with --site or as root on a master:

  muster user add %[1]s --name %[2]s --role viewer > site.json

Then copy site.json to this machine, and choose a name for the site:

  muster login site.json --name berlin
`, key.ID(), localUserName(), remote.SitesEnv)
		}
		site, err := readSite(c, args[0])
		if err != nil {
			return cmdutil.UsageError(err)
		}
		if site.Name = cmp.Or(name, site.Name); !roles.IsLabel(site.Name) {
			return cmdutil.UsageError(fmt.Errorf("invalid site name %.64q; use --name with lower-case letters, digits and inner hyphens", site.Name))
		}
		err = clientConfig.ImportSite(site, replace)
		if errors.Is(err, remote.ErrNameTaken) {
			return cmdutil.UsageError(fmt.Errorf("%w; choose another with --name, or add --replace if you have "+
				"rebuilt the site", err))
		}
		if err != nil {
			return err
		}
		sendSites(c, clientConfig, site.Name)
		return confirmLogin(c, site.Name)
	}
	return c
}

// localUserName suggests a name for this machine's key.
func localUserName() string {
	return cmp.Or(roles.ToLabel(os.Getenv("USER")), roles.ToLabel(os.Getenv("USERNAME")), "admin")
}

// confirmLogin prints the name and role under which a site knows this machine.
func confirmLogin(c *cobra.Command, site string) error {
	me, err := api.Call(c.Context(), cmdutil.SiteClient(c, site, ""), api.GetMe, nil)
	if err != nil {
		return fmt.Errorf("saved the site file, but cannot connect to the site yet: %w", err)
	}
	return cmdutil.Printf(c, "Logged in to site %s as %s (role: %s). Try `muster --site %[1]s nodes`.\n",
		site, me.Name, me.Role)
}

func readSite(c *cobra.Command, name string) (api.Site, error) {
	text, err := cmdutil.ReadInput(c, name, api.MaxSiteFileSize)
	if err != nil {
		return api.Site{}, err
	}
	return api.ParseSite(text)
}
