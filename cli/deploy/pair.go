package deploy

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/machine"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/deploy/hostos"
	"github.com/muster-edge/muster/node"
	"github.com/muster-edge/muster/p2p/pairing"
)

func newPairCommand() *cobra.Command {
	var configName, at, erase string
	var confirm *cmdutil.Confirmation
	c := &cobra.Command{
		Use: "pair CODE", Args: cobra.MinimumNArgs(1),
		Short: "Send a configuration to a machine that displays a pairing code",
		Long: `Send a configuration to a machine that displays a six-word pairing code on its console.
The machine then installs itself. Each word can be shortened to four letters.

On a node, as root, the configuration is derived from the node's own, without its
hostname, role and disk, and you are asked to confirm it. Elsewhere, use --config.
If p2p.join is approval, a master also approves one machine on the LAN for an hour.

If install.device selects no disk, the machine's disks are listed and you type the name
of the one to erase. --yes never erases a disk: repeat the command with --erase and the
ID from the list.

A code can be used once, and expires after one hour. If it is rejected (exit code 4) as
already used and you did not use it, someone else has read it: power the machine off and
start again.`,
		Example: `  muster deploy pair lemon table orbit cactus find zebra
  muster deploy pair lemo tabl orbi cact find zebr --config site.yaml --at 192.168.1.20`,
		RunE: func(c *cobra.Command, args []string) error {
			words, err := pairing.ParseCode(strings.Join(args, " "))
			if err != nil {
				return cmdutil.UsageError(err)
			}
			configData, proceed, err := JoinerConfig(c, configName, confirm)
			if !proceed {
				return err
			}
			if erase != "" {
				fmt.Fprintf(c.ErrOrStderr(), "All data on the disk %s of the new machine will be lost.\n", erase)
			}
			fmt.Fprintln(c.ErrOrStderr(), "searching for the machine with this pairing code…")
			delivery := pairing.Delivery{Code: words, Config: configData, Erase: erase, Address: at}
			machine, err := pairing.Deliver(c.Context(), delivery)
			if refusal, ok := errors.AsType[*pairing.DiskError](err); ok {
				if delivery.Erase, err = selectDisk(c, confirm, refusal); err != nil {
					return err
				}
				machine, err = pairing.Deliver(c.Context(), delivery)
			}
			if err != nil {
				return pairingError(err)
			}
			ApproveInstalled(c, api.ApprovalRequest{Machines: 1, Add: true, Hours: 1})
			return cmdutil.Printf(c, "%s accepted the configuration and is installing\n", machine)
		},
	}
	confirm = AddJoinerFlags(c, &configName)
	c.Flags().StringVar(&at, "at", "", "HOST[:PORT] shown on the machine's console, if it is on another network")
	c.Flags().StringVar(&erase, "erase", "", "ID of the disk to erase and install on, as listed by an earlier attempt")
	return c
}

// AddJoinerFlags adds the flags that select the configuration for a joining machine.
func AddJoinerFlags(c *cobra.Command, configName *string) *cmdutil.Confirmation {
	c.Flags().StringVar(configName, "config", "",
		"cloud-config to send (\"-\" reads standard input; default: derived from this node's)")
	return cmdutil.AddConfirmFlags(c)
}

// JoinerConfig returns the configuration for a joining machine: the named file, or one derived from this member's
// configuration. Only a derived configuration needs confirmation, because the user has not seen it. proceed has the
// same meaning as in [cmdutil.Confirmation.Ask].
func JoinerConfig(c *cobra.Command, name string, confirm *cmdutil.Confirmation) (text []byte, proceed bool, err error) {
	if name == "" {
		local := config.Sources{Dirs: []string{"/oem"}}
		if hostos.Local().IsJoined() { // its other files are machine-specific
			local = config.Sources{Files: hostos.SiteFiles()}
		}
		if local.Overlay, err = confirmedConfig(c, machine.NewConfigStore(c)); err != nil {
			return nil, false, err
		}
		return deriveJoinerConfig(c, local, confirm)
	}
	name, text, err = cmdutil.ReadConfig(c, name)
	if err == nil {
		_, err = cmdutil.PreviewConfig(c, name, text)
	}
	return text, err == nil && !confirm.DryRun(), err
}

// confirmedConfig returns an overlay with the site's last good configuration, because the local one may be on trial or
// edited manually. It is empty if no site configuration has been applied.
func confirmedConfig(c *cobra.Command, store *trial.Store) (map[string][]byte, error) {
	resp, err := cmdutil.Call(c, api.GetConfigText, nil)
	if err != nil || resp.LastGood == "" {
		return nil, nil //nolint:nilerr // without an agent or a site the file of this machine counts
	}
	state, err := store.Read()
	if err != nil || state.File == "" { // none applied here yet; the joining node gets it from the site
		return nil, err
	}
	overrides, _, err := trial.Overlay(state.File, []byte(resp.LastGood))
	return overrides, err
}

// deriveJoinerConfig derives a joining machine's configuration from this member's, and asks the user to confirm it.
func deriveJoinerConfig(
	c *cobra.Command, from config.Sources, confirm *cmdutil.Confirmation,
) ([]byte, bool, error) {
	from.CheckToken = cmdutil.CheckToken
	local, _, err := config.Load(c.Context(), from)
	if err != nil {
		return nil, false, cmdutil.OSError(cmdutil.WrapInvalid(err))
	}
	token := local.P2P.NetworkToken.Reveal()
	if token == "" && local.ConfigURL == "" {
		return nil, false, cmdutil.UsageError(errors.New(
			"--config is required, because this machine's configuration has no network token"))
	}
	if token != "" {
		token, err = node.CurrentToken(node.Options{StateDir: node.DefaultStateDir, OEMDir: "/oem"}, token)
		if err != nil {
			return nil, false, err
		}
	}
	derived, err := local.ForJoiner(token)
	if err != nil {
		return nil, false, err
	}
	parsed, err := cmdutil.PreviewConfig(c, "new machine", derived)
	if err != nil {
		return nil, false, err
	}
	if !confirm.Confirmed() {
		fmt.Fprintf(c.ErrOrStderr(), "The new machine will receive this configuration, including its secrets:\n\n%s\n"+
			"Some sections are shown by name only. If one is specific to this machine, such as a static IP address, "+
			"use --config FILE instead.\n",
			parsed.Redacted())
	}
	proceed, err := confirm.Ask(c)
	return derived, proceed, err
}

// pairingError adds a hint and an exit code to a pairing error.
func pairingError(err error) error {
	switch {
	case errors.Is(err, context.Canceled):
		return cmdutil.WrapInterrupted(err, "check the machine's console to see whether it received the "+
			"configuration")
	case errors.Is(err, pairing.ErrNoMachine):
		return cmdutil.TimeoutError(fmt.Errorf(
			"%w; check that it is powered on. If it is on another network, pass the address on its console with "+
				"--at", err))
	case errors.Is(err, pairing.InvalidConfig):
		return cmdutil.UsageError(err)
	case errors.As(err, new(pairing.Refusal)), errors.Is(err, pairing.ErrBadProof):
		return cmdutil.RefusedError(err)
	}
	return err
}
