package site

import (
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/generations"
)

func newConfirmCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "confirm [PEER-ID]", Args: cobra.MaximumNArgs(1),
		Short: "Confirm a recovery that was run on a worker, without a laptop",
		Long: `Confirm that you ran ` + "`muster site recover`" + ` or ` + "`muster snapshot restore`" + ` on a
worker. A stolen worker can also start a recovery, so other nodes wait for
confirmation. The confirmed node controls the whole site: never confirm a recovery
that you did not start.

On an admin's laptop, ` + "`muster login --replace` or `muster fleet accept NAME`" + `
confirms it for all nodes, including offline ones. This command is for a site
without such a laptop.

The SSH key of root or of an admin user in the cloud-config has the same effect.
Run this on the worker with --signature; ` + "`muster why`" + ` there prints the
ssh-keygen command.

Without a key, run this with PEER-ID as root on each of the other nodes.

` + "`muster status`" + ` on the worker prints PEER-ID. A hostname is not accepted, because
nodes choose their own.`,
		Example: `  muster site confirm --signature recovery.sig    # on the worker, for all nodes
  muster site confirm 12D3KooW…                   # on another node, for that node only`,
		ValidArgsFunction: cobra.NoFileCompletions,
	}
	output := cmdutil.AddOutputFlag(c)
	signatureFile := c.Flags().String("signature", "", "`FILE` with the output of ssh-keygen -Y sign, or - for standard input")
	c.RunE = func(c *cobra.Command, args []string) error {
		node := cmdutil.OptionalArg(args)
		isOptional := *signatureFile != "" && node == ""
		if _, valid := identity.Parse(node); !valid && !isOptional {
			return cmdutil.UsageError(errors.New("a valid peer ID is required; `muster status` on the worker prints it"))
		}
		var sign Signer
		var err error
		if *signatureFile != "" {
			if sign, err = fileSigner(c, *signatureFile); err != nil {
				return cmdutil.UsageError(err)
			}
		}
		var recovery api.Recovery
		outcome := "is confirmed. Nodes that trust the key switch to it within seconds; `muster nodes` shows them."
		if sign == nil {
			recovery, err = cmdutil.Call(c, api.FollowRecovery, api.FollowRequest{Node: node})
			outcome = "is confirmed for this node, which switches to it now."
		} else {
			recovery, err = ConfirmSiteWide(c, node, sign)
		}
		if err != nil {
			return err
		}
		return cmdutil.Print(c, *output, recovery, func(w io.Writer, r api.Recovery) error {
			_, err := fmt.Fprintf(w, "The recovered ledger (generation %s, started by %s) %s\n",
				generations.Format(r.Generation), r.Hostname, outcome)
			return err
		})
	}
	return cmdutil.AllowRunDir(c)
}

// Signer returns a signature of the statement in the binary SSHSIG format.
type Signer func(generations.Statement) ([]byte, error)

// ConfirmSiteWide signs the recovery that node has run, and stores the signature in the recovered ledger. node is a
// peer ID, or empty for the local node.
func ConfirmSiteWide(c *cobra.Command, node string, sign Signer) (api.Recovery, error) {
	agent := cmdutil.Client(c)
	recovery, err := api.Call(c.Context(), agent, api.GetRecovery, nil)
	if err != nil {
		return recovery, err
	}
	if node != "" && node != recovery.Node {
		return recovery, cmdutil.RefusedError(fmt.Errorf("the recovery was not run on %s", node))
	}
	signature, err := sign(generations.Statement{
		Site: generations.Site{ID: recovery.Site, Generation: recovery.Generation}, Node: recovery.Node,
	})
	if err == nil {
		_, err = api.Call(c.Context(), agent, api.ConfirmRecovery, api.Confirmation{Signature: signature})
	}
	return recovery, err
}

func fileSigner(c *cobra.Command, file string) (Signer, error) {
	const maxSize = 16 << 10
	text, err := cmdutil.ReadInput(c, file, maxSize)
	if err != nil {
		return nil, err
	}
	signature, err := generations.Unarmor(text)
	return func(generations.Statement) ([]byte, error) { return signature, nil }, err
}
