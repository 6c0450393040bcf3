package cli

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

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

// saveRecoveryKeys saves the recovery keys of sites that have just been accepted. A site with one machine has no other
// copy that is available when its disk is locked.
func saveRecoveryKeys(c *cobra.Command, cfg client.Config, dir *fleet.Directory, names []string) {
	if !dir.HasBase() || len(names) == 0 {
		return
	}
	isOther := func(s api.Site) bool { return !slices.Contains(names, s.Name) }
	desired, err := dir.Stored(slices.DeleteFunc(dir.Sites(), isOther)...)
	if err != nil {
		cmdutil.Warnf(c, "cannot check for recovery keys: %v. `muster fleet apply` tries again.", err)
	}
	var mu sync.Mutex
	fleet.ForEach(c.Context(), desired, func(s fleet.Desired) {
		changed, err := dir.SaveRecoveryKeys(c.Context(), fleet.Masters(cfg), s)
		mu.Lock()
		defer mu.Unlock()
		if changed {
			fmt.Fprintf(c.ErrOrStderr(), "Saved the disk recovery keys of %s in the fleet directory. Commit them.\n", s.Site.Name)
		}
		if err != nil {
			cmdutil.Warnf(c, "cannot save a recovery key of %s: %s. `muster fleet apply` tries again.", s.Site.Name, fleet.Shorten(err.Error()))
		}
	})
}
