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
	c := cmdutil.AllowFlags(&cobra.Command{
		Use: "login [FILE]", Args: cobra.MaximumNArgs(1),
		Short: "Set up remote access to a site",
		Long: `Set up remote access to a site from this machine, typically a laptop.

Without FILE, print this machine's public key and the ` + "`muster user add`" + ` command
to run on a master. That command prints a site file, which contains no secrets.
Pass it as FILE (- for standard input). Other commands then accept --site.

With --site and --node, refresh the site's node list from that node. Use this
after you have made a worker the master: this machine then trusts that node with
the site's secrets.`,
		Example: `  muster login
  muster login berlin.json
  muster --site berlin nodes
  muster --site berlin --node kiosk-2 login    # kiosk-2 has replaced the lost master`,
		ValidArgsFunction: cobra.FixedCompletions([]string{"json"}, cobra.ShellCompDirectiveFilterFileExt),
	}, cmdutil.SiteFlag, cmdutil.NodeFlag)
	c.Flags().StringVar(&name, "name", "", "local `NAME` for the site (default: the name in FILE)")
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
			username := cmp.Or(roles.ToLabel(os.Getenv("USER")), roles.ToLabel(os.Getenv("USERNAME")), "anna")
			return cmdutil.Printf(c, `The key of this machine is %s.
Run this as root on a master of the site:

  muster user add %[1]s --name %s --role viewer > site.json

Then copy site.json to this machine, and choose a name for the site:

  muster login site.json --name berlin

For a fleet, add the key to p2p.users instead; see muster sites add --help.
`, key.ID(), username)
		}
		site, err := readSite(c, args[0])
		if err != nil {
			return cmdutil.UsageError(err)
		}
		if site.Name = cmp.Or(name, site.Name); !roles.IsLabel(site.Name) {
			return cmdutil.UsageError(fmt.Errorf("invalid site name %.64q; use --name with lower-case letters, digits and inner hyphens", site.Name))
		}
		other, err := clientConfig.Site(site.Name)
		if site.Labels == nil {
			site.Labels = other.Labels
		}
		if err == nil && other.ID != site.ID && name == "" {
			return cmdutil.UsageError(fmt.Errorf("a different site is already named %s; choose another name with --name, "+
				"or replace it with --name %[1]s", site.Name))
		}
		if err := clientConfig.SaveSite(site); err != nil {
			return err
		}
		return confirmLogin(c, site.Name)
	}
	return c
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
