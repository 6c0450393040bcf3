package cli

import (
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
)

func newNodeRevokeCommand() *cobra.Command {
	var req api.RevokeRequest
	c := &cobra.Command{
		Use: "revoke NODE", Args: cobra.ExactArgs(1),
		Short: "Permanently revoke a stolen or compromised node (on a master)",
		Long: `Permanently revoke a node and rotate the site's token, so that the machine cannot
rejoin with a new identity. All nodes disconnect from it, and its mesh address is
never reused. It still knows any secrets that it has read.

NODE is a hostname or peer ID. If it is a master and the site uses etcd, run
` + "`muster node remove`" + ` first.

The new token is printed to standard output. Nodes receive it automatically;
relays must be reconfigured.`,
		Example: `  muster node revoke kiosk-7 --dry-run
  (umask 077 && muster node revoke kiosk-7 --reason stolen > new-token.txt)`,
		ValidArgsFunction: completeNodes,
	}
	output := cmdutil.AddOutputFlag(c)
	confirm := cmdutil.AddConfirmFlags(c)
	c.Flags().StringVar(&req.Reason, "reason", "", "one-line reason to record with the revocation")
	c.RunE = func(c *cobra.Command, args []string) error {
		req.Node = args[0]
		if !confirm.Confirmed() {
			plan, err := cmdutil.Call(c, api.Revoke, req)
			if err != nil {
				return err
			}
			if proceed, err := confirmPlan(c, confirm, *output, plan, writeRevocation); !proceed {
				return err
			}
			req.Node = plan.ID // the name may refer to another node by now
		}
		req.Confirm = true
		done, err := cmdutil.Call(c, api.Revoke, req)
		if err != nil {
			return err
		}
		if output.IsStructured() {
			return errors.Join(output.Encode(c.OutOrStdout(), done), recordTargetToken(c))
		}
		_ = writeRevocation(c.ErrOrStderr(), done) // print the new token even if standard error is closed
		return errors.Join(cmdutil.Println(c, done.Token), recordTargetToken(c))
	}
	return c
}

// writeRevocation describes a planned or completed revocation. It omits the new token.
func writeRevocation(w io.Writer, r api.RevokeResult) error {
	outcome := "will be permanently revoked, and the site's token will be rotated."
	if r.Done {
		outcome = "is revoked. New machines need the new token to join."
	}
	text := fmt.Sprintf("%s (%s) %s\n", r.Hostname, r.ID, outcome)
	for _, note := range r.Notes {
		text += "note: " + note + "\n"
	}
	_, err := io.WriteString(w, text)
	return err
}
