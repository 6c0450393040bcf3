package node

import (
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/p2p/ledger/secrets"
)

func newRecoveryKeyCommand() *cobra.Command {
	return cmdutil.AllowRemote(&cobra.Command{
		Use: "recovery-key NODE", Args: cobra.ExactArgs(1),
		Short: "Print the recovery key of a node's encrypted disk",
		Long: `Print the recovery key for a node that cannot unlock its disk. NODE is a hostname
or peer ID, and may be offline, removed or revoked.

With --site, the key comes from the fleet directory or else from the site, and is
decrypted with your key. If it is not encrypted to that key, or without --site, the
output is an age file for the admins' SSH keys. Get that from a master other than
the locked node, and check that it decrypts to 32 letters and digits.`,
		Example: `  muster --site berlin node recovery-key kiosk-7
  muster node recovery-key kiosk-7 | age -d -i ~/.ssh/id_ed25519`,
		ValidArgsFunction: cmdutil.CompleteNodes,
		RunE: func(c *cobra.Command, args []string) error {
			resp, err := findRecoveryKey(c, args[0])
			if err != nil {
				return err
			}
			if len(resp.SharedWith) > 0 {
				fmt.Fprintf(c.ErrOrStderr(), "Warning: %s registered the same recovery key. Either the disk moved between these "+
					"nodes, or one node copied the other's encrypted key file to trick you into decrypting it. Enter the key "+
					"only on a machine that you trust.\n",
					strings.Join(resp.SharedWith, ", "))
			}
			_, err = fmt.Fprint(c.OutOrStdout(), resp.Key)
			return err
		},
	})
}

// findRecoveryKey returns a node's recovery key, decrypted if this user can do that.
func findRecoveryKey(c *cobra.Command, node string) (found api.RecoveryKey, _ error) {
	name, _ := cmdutil.Target(c)
	if name == "" {
		return cmdutil.Call(c, api.GetRecoveryKey, node)
	}
	cfg, err := client.DefaultConfig()
	if err != nil {
		return found, err
	}
	site, err := cfg.Site(name)
	if err != nil {
		return found, err
	}
	var key string
	if found.ID, key = fleet.SavedRecoveryKey(cfg, site, node); key == "" {
		if found, err = cmdutil.Call(c, api.GetRecoveryKey, node); err != nil {
			return found, err
		}
		if key, err = cfg.OpenRecoveryKey(found); errors.Is(err, secrets.ErrNotRecipient) {
			cmdutil.Warnf(c, "%v. Decrypt it with `age -d -i` and an admin's SSH key.", err)
			return found, nil
		} else if err != nil {
			return found, err
		}
	}
	found.Key = key + "\n"
	found.SharedWith = append(found.SharedWith, fleet.OtherNodesWithRecoveryKey(cfg, name, found.ID, key)...)
	return found, nil
}
