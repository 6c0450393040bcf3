package login

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/fleetutil"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/p2p/address"
)

// NewCommand returns `muster login`.
func NewCommand() *cobra.Command {
	c := cmdutil.AllowFlags(&cobra.Command{
		Use: "login [FILE]", Args: cobra.MaximumNArgs(1),
		Short: "Connect this computer and kubectl to a site",
		Long: `Find the site whose cloud-config is FILE (- for standard input), and wait until it
has formed. Once you confirm its machines, they are pinned: only they get secrets
from this computer. Then add a context to your kubeconfig, and make it current.
Finally, print whether the site is healthy; the exit code does not depend on that.
FILE may be encrypted with SOPS. If the site does not know this computer's key,
print the command that an admin must run, and wait for that.

Repeat the command to pin machines that have joined since. With --site, that needs
no FILE. After a recovery, add --replace, which also confirms the recovery for the
site's other nodes.

Without FILE or --site, print this computer's key, and how an admin enrols it.
FILE can also be the output of ` + "`muster user add`" + `, which has no secrets.

To protect the key, run ` + "`ssh-keygen -p -f ~/.config/muster/id_ed25519`" + `. Commands then
take the passphrase from $` + client.PassphraseEnv + `, the program $` + client.AskpassEnv + `, or the terminal.`,
		Example: `  muster login site.yaml
  muster login site.yaml --address 192.168.1.55    # from another subnet
  muster login site.yaml --replace                 # after a reinstallation or a recovery
  muster --site home login`,
		ValidArgsFunction: cobra.FixedCompletions([]string{"yaml", "yml", "json"}, cobra.ShellCompDirectiveFilterFileExt),
	}, cmdutil.SiteFlag)
	l := &Login{Command: c, Confirm: cmdutil.AddConfirmFlags(c)}
	name := c.Flags().String("name", "", "local `NAME` for the site (default: the name in FILE)")
	c.Flags().BoolVar(&l.Replace, "replace", false, "accept a reinstalled or recovered site, or another with the same name")
	c.Flags().StringSliceVar(&l.Addresses, "address", nil, "`HOST[:PORT]` of any of the machines, instead of mDNS")
	c.Flags().DurationVar(&l.Timeout, "timeout", 30*time.Minute, "how long to wait for each step")
	c.RunE = func(c *cobra.Command, args []string) (err error) {
		if l.Config, err = client.DefaultConfig(); err != nil {
			return err
		}
		site, _ := cmdutil.Target(c)
		switch {
		case c.Flags().Changed(cmdutil.SiteFlag) && (len(args) > 0 || *name != ""):
			return cmdutil.UsageError(errors.New("login with --site accepts neither FILE nor --name"))
		case len(args) > 0:
			return loginWithFile(l, args[0], *name)
		case c.Flags().NFlag() == 0:
			return printUserKey(c, l.Config)
		case site == "":
			return cmdutil.UsageError(errors.New("give the site's FILE, or --site"))
		}
		if l.Site, err = l.Config.Site(site); err != nil {
			return cmdutil.UsageError(err)
		}
		return runLogin(l)
	}
	return c
}

func printUserKey(c *cobra.Command, clientConfig client.Config) error {
	key, err := clientConfig.Key()
	if err != nil {
		return err
	}
	return cmdutil.Printf(c, `The key of this machine is %s.

If you have the site's file, run:

  muster login site.yaml

Otherwise an admin, or root on a master, enrols the key as admin, operator or viewer:

  muster user add %[1]s --name %[2]s --role admin > site.json

Then copy site.json to this machine, and run muster login site.json.
The same user as an entry of p2p.users, with the least access:

  - {name: %[2]s, role: viewer, key: %[1]s}
`, key.ID(), cmdutil.LocalUserName())
}

// loginWithFile takes a cloud-config or a site file. name may be "".
func loginWithFile(l *Login, file, name string) error {
	text, err := cmdutil.ReadDecrypted(l.Command, file)
	if err != nil {
		return cmdutil.UsageError(err)
	}
	site, err := api.ParseSite(text)
	isConfig := err != nil && (bytes.Contains(text, []byte("#cloud-config")) || bytes.Contains(text, []byte("network_token")))
	if isConfig {
		site, err = client.SiteOfConfig(file, text)
		l.IsUnlisted = !listsOwnKey(l.Config, file, text)
	}
	if err != nil {
		return cmdutil.UsageError(err)
	}
	site.Name = cmp.Or(name, site.Name)
	if err := cmdutil.CheckSiteName(site.Name); err != nil {
		return err
	}
	switch {
	case isConfig:
		l.Site, err = l.Config.WithPins(site, l.Replace)
	case l.Confirm.DryRun():
		return cmdutil.UsageError(errors.New("--dry-run does not apply to the output of `muster user add`"))
	default:
		err = l.Config.ImportSite(site, l.Replace)
	}
	switch {
	case errors.Is(err, client.ErrNameTaken):
		return cmdutil.UsageError(fmt.Errorf("%w; choose another with --name, or add --replace if you have "+
			"rebuilt the site", err))
	case err != nil:
		return err
	case isConfig:
		return runLogin(l)
	}
	fleetutil.SendSites(l.Command, l.Config, site.Name)
	return confirmLogin(l.Command, site.Name)
}

// listsOwnKey reports whether p2p.users has this computer's key. Other steps of the login report the errors.
func listsOwnKey(clientConfig client.Config, file string, text []byte) bool {
	key, keyErr := clientConfig.Key()
	cfg, _, err := config.Parse(file, text, nil)
	return keyErr == nil && err == nil &&
		slices.ContainsFunc(cfg.P2P.Users, func(u config.RemoteUser) bool { return u.Key == key.ID().String() })
}

func runLogin(l *Login) error {
	if l.Config.IsFleet() {
		return cmdutil.RefusedError(fmt.Errorf("%s is a fleet's directory. Use `muster fleet accept` for its sites, or "+
			"set $%s to another directory", l.Config.SitesDir(), client.SitesEnv))
	}
	for i, host := range l.Addresses {
		if _, _, err := net.SplitHostPort(host); err != nil {
			l.Addresses[i] = net.JoinHostPort(host, strconv.Itoa(address.DefaultPort))
		}
		if _, err := address.ParseBootstrap(l.Addresses[i]); err != nil {
			return cmdutil.UsageError(fmt.Errorf("--address %.64q %w", host, err))
		}
	}
	if isPinned, err := l.Pin(l.Command.Context()); !isPinned {
		return cmdutil.WrapInterrupted(err, "nothing was changed")
	}
	fleetutil.SendSites(l.Command, l.Config, l.Site.Name)
	if err := l.Connect(l.Command.Context()); err != nil {
		return cmdutil.WrapInterrupted(err, "you are logged in, and `muster why` shows what the site is waiting for")
	}
	if err := confirmLogin(l.Command, l.Site.Name); err != nil {
		return err
	}
	return cmdutil.Println(l.Command, l.awaitVerdict(l.Command.Context()))
}

// confirmLogin prints the name and role under which a site knows this machine.
func confirmLogin(c *cobra.Command, site string) error {
	me, err := api.Call(c.Context(), cmdutil.SiteClient(c, site, ""), api.GetMe, nil)
	if err != nil {
		return fmt.Errorf("saved the site file, but cannot connect to the site yet: %w", err)
	}
	return cmdutil.Printf(c, "Logged in to site %s as %s (role: %s).\n", site, me.Name, me.Role)
}
