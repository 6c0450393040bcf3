package fleet

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/fleet"
)

func newInitCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "init DIR --relay HOST --window WINDOW --encryption on|off --offline-keys DIR", Args: cobra.ExactArgs(1),
		Short: "Create a fleet directory, and the keys for it",
		Long: `Create a fleet directory in Git, with two admins, a signing key, SOPS rules, the
relays' identities, a maintenance window, a day's wait between rings, and alert
rules. Unless you have other sites, later commands use it without $` + client.SitesEnv + `.

Private keys stay outside it, and those that you have are kept. The second admin's
go to --offline-keys: without an admin's key, you would have to visit every site.

Decide about disk encryption now, because it cannot be turned on without erasing a
machine. It needs a TPM. It protects a disk that is removed or discarded, but not a
stolen machine. A fault can leave a machine locked until you enter its recovery key.`,
		Example: `  muster fleet init fleet --relay relay.example --window '02:00-05:00 Europe/Berlin' \
    --encryption off --offline-keys /media/usb`,
	}
	f := c.Flags()
	opts := fleet.InitOptions{User: cmdutil.LocalUserName()}
	relays := f.StringArray("relay", nil, "`HOST[:PORT]` at which you will install a relay; may be repeated")
	f.StringVar(&opts.Window, "window", "", "maintenance `WINDOW`, such as '02:00-05:00 Europe/Berlin'")
	encryption := f.String("encryption", "", "whether to encrypt the machines' disks: on or off")
	cmdutil.CompleteChoices(c, "encryption", "on", "off")
	f.StringVar(&opts.OfflineDir, "offline-keys", "", "`DIR` for the second admin's keys, such as a USB drive for your safe")
	c.RunE = func(c *cobra.Command, args []string) error {
		if len(*relays) == 0 || opts.Window == "" || opts.OfflineDir == "" {
			return cmdutil.UsageError(errors.New("--relay, --window, --encryption and --offline-keys are required; " +
				"see `muster fleet init --help`"))
		}
		for _, host := range *relays {
			opts.RelayAddresses = append(opts.RelayAddresses, fleet.RelayAddress(host))
		}
		if *encryption != "on" && *encryption != "off" {
			return cmdutil.UsageError(errors.New("--encryption must be on or off, and cannot be changed later; " +
				"see `muster fleet init --help`"))
		}
		opts.IsEncrypted = *encryption == "on"
		return initFleet(c, args[0], opts)
	}
	return c
}

func initFleet(c *cobra.Command, path string, opts fleet.InitOptions) error {
	current, err := client.DefaultConfig()
	if err != nil {
		return err
	}
	cfg := current
	if cfg.SharedDir, err = filepath.Abs(path); err != nil {
		return err
	}
	for _, secret := range []string{opts.OfflineDir, cfg.Dir, fleet.AgeKeyFile(cfg)} {
		if fleet.IsInside(secret, cfg.SharedDir) {
			return cmdutil.UsageError(fmt.Errorf("%s gets private keys, so it must be outside %s", secret, cfg.SharedDir))
		}
	}
	dir, err := fleet.OpenDirectory(cfg)
	if err != nil {
		return err
	}
	if err := dir.Init(c.Context(), opts); err != nil {
		return err
	}
	var next strings.Builder
	if !current.AdoptFleet(cfg.SharedDir) {
		fmt.Fprintf(&next, "  export %s=%q\n", client.SitesEnv, cfg.SharedDir)
	}
	for i := range opts.RelayAddresses {
		fmt.Fprintf(&next, "  muster relay export r%d | ssh root@SERVER muster relay install\n", i+1)
	}
	return cmdutil.Printf(c, `Created the fleet in %s. Its private keys:
  Admin     %s (ssh-keygen -p -f FILE sets a passphrase)
  SOPS      %s
  Signing   %s
  Offline   %s (a second admin; keep it in your safe)

Next:
%s  muster bundle pack bundle.yaml --push REPOSITORY --sign %[4]s --release
  muster fleet add NAME ring=0 boxes=1
`, cfg.SharedDir, cfg.KeyPath(), fleet.AgeKeyFile(cfg), fleet.SigningKeyFile(cfg), opts.OfflineDir, &next)
}
