package relay

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/fleetutil"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/p2p/token"
)

var errRosterPending = cmdutil.TimeoutError(errors.New("not every relay has the roster"))

func newAddCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "add NAME HOST[:PORT]", Args: cobra.ExactArgs(2),
		Short: "Create a relay's key, and print its settings",
		Long: `Create a relay's key in relays/NAME.json of the fleet directory, and print the
settings for the sites, which are not secret. If the relay exists, it keeps its key.

HOST is what sites and laptops dial, such as a reverse proxy. Use a DNS name, so
that the server can be replaced. The default port is 443.

The key is encrypted to the relay's admins, who alone can change its roster. They
are the admins in base.yaml, or else those of --admin, or else you.`,
		Example: "  muster relay add r1 r1.example\n  muster relay add berlin 192.168.1.9 --local",
	}
	var settings fleet.RelaySettings
	c.Flags().BoolVar(&settings.IsLocal, "local", false, "a witness on a site's LAN, which gets the roster only on request")
	c.Flags().StringSliceVar(&settings.Admins, "admin", nil, "`KEYS` of all the relay's admins, if base.yaml has none")
	output := cmdutil.AddOutputFlag(c)
	c.RunE = func(c *cobra.Command, args []string) error {
		cfg, dir, err := fleetutil.OpenDirectory()
		if err != nil {
			return err
		}
		settings.Address = fleet.RelayAddress(args[1])
		spec, err := dir.AddRelay(args[0], settings)
		if err != nil {
			return err
		}
		fmt.Fprintf(c.ErrOrStderr(), "The relay's key is in %s. To install the relay, run:\n"+
			"  muster relay export %s | ssh root@SERVER muster relay install\n", cfg.SitesDir(), args[0])
		return printRelay(c, *output, spec)
	}
	return c
}

func newExportCommand() *cobra.Command {
	return &cobra.Command{
		Use: "export NAME", Args: cobra.ExactArgs(1),
		Short: "Print a relay's private key and roster, to install it on a server",
		Long: `Print all that a server needs to become the relay: its private key, and the roster
with its denials. Run ` + "`git pull`" + ` first, because this replaces the server's roster.

For a container, mount the output at ` + relayInstallationFile + `.`,
		Example: relayInstallExample,
		RunE: func(c *cobra.Command, args []string) error {
			if cmdutil.IsTerminal(c.OutOrStdout()) {
				return cmdutil.UsageError(errors.New("the output has the relay's private key; send it to a pipe or a file"))
			}
			_, dir, err := fleetutil.OpenDirectory()
			if err != nil {
				return err
			}
			fleetutil.UpdateRelayAdmins(c, dir)
			installation, err := dir.ExportRelay(args[0])
			if err != nil {
				return err
			}
			return json.NewEncoder(c.OutOrStdout()).Encode(installation)
		},
	}
}

func newAllowCommand() *cobra.Command {
	return &cobra.Command{
		Use: "allow SITE", Args: cobra.ExactArgs(1),
		Short: "Add a site to the roster, by its token on standard input",
		Long: `Let the relays serve a site that is not part of a fleet, or whose token was rotated
on a node. SITE is your name for it. Only the token's public key is stored and sent.`,
		Example: "  muster relay allow berlin < token.txt",
		RunE: func(c *cobra.Command, args []string) error {
			cfg, dir, err := fleetutil.OpenDirectory()
			if err != nil {
				return err
			}
			line, err := cmdutil.ReadInput(c, "-", client.MaxFileSize)
			if err != nil {
				return err
			}
			own, err := token.Parse(strings.TrimSpace(string(line)))
			if err != nil {
				return cmdutil.UsageError(err)
			}
			if err := dir.AllowSite(args[0], own.SiteKey()); err != nil {
				return err
			}
			if !fleetutil.SendSites(c, cfg, args[0]) {
				return errRosterPending
			}
			return cmdutil.Printf(c, "Added %s to the roster.\n", args[0])
		},
	}
}

func newSyncCommand() *cobra.Command {
	return &cobra.Command{
		Use: "sync [NAME...]", Args: cobra.ArbitraryArgs,
		Short: "Send the roster to the relays",
		Long: `Send the roster to the named relays, or to all that are not local. It has the public
keys of the sites, their pinned nodes, the relay's admins, and ` + fleet.DenyFile + `. The commands
that change these send it themselves, so you need this only after a relay's outage.

A relay adds what is new, and refuses what is old. A site leaves its roster only
through ` + "`muster fleet remove`" + `. Like an apply, this trusts the directory.`,
		RunE: func(c *cobra.Command, args []string) error {
			_, dir, err := fleetutil.OpenDirectory()
			if err != nil {
				return err
			}
			if err := dir.RequireRelays(args...); err != nil {
				return err
			}
			hasAdmins := fleetutil.UpdateRelayAdmins(c, dir)
			if !fleetutil.WarnAboutRelays(c, dir.SendRoster(c.Context(), args...)) || !hasAdmins {
				return errRosterPending
			}
			return cmdutil.Println(c, "The relays have the roster.")
		},
	}
}
