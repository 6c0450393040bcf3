package cli

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/cli/cmdutil"
)

func newRecoveryKeyCommand() *cobra.Command {
	return cmdutil.AllowRemote(&cobra.Command{
		Use: "recovery-key NODE", Args: cobra.ExactArgs(1),
		Short: "Print the recovery key of a node's encrypted disk",
		Long: `Print the recovery key of a node's encrypted disk, for the day on which the machine does
not open it. Every machine of the site has the key, also when the node is dead, removed
or revoked. It is encrypted for the SSH keys that could log in when the disk was made:
age opens it with one of them. NODE is a host name or peer ID.

Ask a master other than the locked machine. The result must be 32 letters and digits:
read it before you pass it on.`,
		Example:           "  muster node recovery-key kiosk-7 | age -d -i ~/.ssh/id_ed25519",
		ValidArgsFunction: completeNodes,
		RunE: func(c *cobra.Command, args []string) error {
			resp, err := cmdutil.Call(c, api.GetRecoveryKey, args[0])
			if err != nil {
				return err
			}
			if len(resp.SharedWith) > 0 {
				fmt.Fprintf(c.ErrOrStderr(), "Warning: %s registered the same recovery key. Either the disk moved between these "+
					"nodes, or one copied the file to obtain the other's key. Enter the key only on a machine that you trust.\n",
					strings.Join(resp.SharedWith, ", "))
			}
			_, err = fmt.Fprint(c.OutOrStdout(), resp.Key)
			return err
		},
	})
}
