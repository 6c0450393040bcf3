package cli

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
)

func newRecoveryKeyCommand() *cobra.Command {
	return cmdutil.AllowRemote(&cobra.Command{
		Use: "recovery-key NODE", Args: cobra.ExactArgs(1),
		Short: "Print the recovery key of a node's encrypted disk",
		Long: `Print the recovery key for a node that cannot unlock its disk. NODE is a hostname
or peer ID, and may be offline, removed or revoked. The output is encrypted with
age, to the SSH keys that were authorised when the disk was encrypted.

Run this on a master other than the locked node. Check that the decrypted key is
32 letters and digits before you use it.`,
		Example:           "  muster node recovery-key kiosk-7 | age -d -i ~/.ssh/id_ed25519",
		ValidArgsFunction: completeNodes,
		RunE: func(c *cobra.Command, args []string) error {
			resp, err := cmdutil.Call(c, api.GetRecoveryKey, args[0])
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
