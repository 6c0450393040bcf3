package site

import (
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
)

// LoseNewerUsage describes the --lose-newer flag.
const LoseNewerUsage = "discard newer ledger entries that only a worker or an unreachable node has"

func newRecoverCommand() *cobra.Command {
	var req api.RecoveryRequest
	c := &cobra.Command{
		Use: "recover", Args: cobra.NoArgs,
		Short: "Recover the site after a permanent loss of quorum",
		Long: `Without a quorum of masters, the site's state cannot change; running workloads
are not affected. If the missing masters can be started, start them instead.

Otherwise, run this on a surviving master, or on any node if no master is left.
It starts a new generation of the ledger from the newest reachable copy, with
this node as the only voter. If this node is a master, the other nodes switch to
the new ledger automatically; if it is a worker, they wait for a confirmation. A
lost master that returns also switches, and wipes its Kubernetes data.

Then accept the recovery with ` + "`muster login --replace`" + `, or in a fleet with
` + "`muster fleet accept NAME`" + `. Without a laptop, see ` + "`muster site confirm`" + `.

If no master is left, Kubernetes starts empty. For a site with one master, use
` + "`muster snapshot restore`" + ` on the node that stores its backups instead.

The command refuses (exit code 4) while the site has quorum, or if a newer copy
of the ledger is known to exist. It is safe against power failure.`,
		Example: `  muster site recover --dry-run
  muster site recover`,
	}
	output := cmdutil.AddOutputFlag(c)
	confirm := cmdutil.AddConfirmFlags(c)
	c.Flags().BoolVar(&req.LoseNewer, "lose-newer", false, LoseNewerUsage)
	c.RunE = func(c *cobra.Command, _ []string) error {
		plan, err := recoverLedger(c, req)
		if err != nil {
			return err
		}
		if len(plan.Blockers) == 0 {
			if proceed, err := cmdutil.ConfirmPlan(c, confirm, *output, plan, api.WriteRecovery); !proceed {
				return err
			}
			req.Confirm = true
			if plan, err = recoverLedger(c, req); err != nil {
				return err
			}
		}
		err = cmdutil.Print(c, *output, plan, api.WriteRecovery)
		if err == nil && len(plan.Blockers) > 0 {
			err = cmdutil.RefusedError(errors.New("recovery refused: " + strings.Join(plan.Blockers.Strings(), " ")))
		}
		return err
	}
	return cmdutil.AllowRunDir(c)
}

func recoverLedger(c *cobra.Command, req api.RecoveryRequest) (api.RecoveryPlan, error) {
	fmt.Fprintln(c.ErrOrStderr(), "Querying all reachable nodes for their copy of the ledger. This may take a minute.")
	return cmdutil.Call(c, api.RecoverLedger, req)
}
