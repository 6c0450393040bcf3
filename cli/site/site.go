// Package site implements `muster site`, which manages one site's shutdown, DNS records, PXE enrolment and recovery.
package site

import (
	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
)

// NewCommand returns `muster site`.
func NewCommand() *cobra.Command {
	parent := &cobra.Command{Use: "site", Short: "Manage one site's shutdown, DNS records, PXE enrolment and recovery"}
	parent.AddCommand(
		newDNSCommand(), newAbandonCommand(), newMergeCommand(), newLedgerCommand(), newRecoverCommand(),
		newConfirmCommand(), newShutdownCommand(),
	)
	return parent
}

func newAbandonCommand() *cobra.Command {
	var req api.AbandonRequest
	c := cmdutil.AllowRunDir(&cobra.Command{
		Use: "abandon", Args: cobra.NoArgs,
		Short: "Abort a stalled cluster bootstrap on this node",
		Long: `A node that has committed to a cluster bootstrap waits for it to finish. If the
initial masters are permanently lost, it never finishes, and ` + "`muster why`" + `
reports FoundingStalled. This command permanently withdraws the node from that
bootstrap and restarts discovery.

It refuses (exit code 4) if the node has joined a site, or while a majority of
the initial masters is reachable.`,
		Example: "  muster site abandon --dry-run",
	})
	output := cmdutil.AddOutputFlag(c)
	confirm := cmdutil.AddConfirmFlags(c)
	c.Flags().StringVar(&req.Site, "id", "", "abort the bootstrap only if its site has this `ID`")
	c.RunE = func(c *cobra.Command, _ []string) error {
		plan, err := cmdutil.Call(c, api.AbandonSite, req)
		if err != nil {
			return err
		}
		if proceed, err := cmdutil.ConfirmPlan(c, confirm, *output, plan, api.WriteAbandon); !proceed {
			return err
		}
		req.Site = plan.Site // abandon only the bootstrap that was shown
		req.Confirm = true
		done, err := cmdutil.Call(c, api.AbandonSite, req)
		if err != nil {
			return err
		}
		return cmdutil.Print(c, *output, done, api.WriteAbandon)
	}
	return c
}

func newMergeCommand() *cobra.Command {
	var req api.MergeRequest
	c := cmdutil.AllowRemote(&cobra.Command{
		Use: "merge --into SITE", Args: cobra.NoArgs,
		Short: "Merge this site into another with the same token (on a master)",
		Long: `Machines that booted during a network partition can form two sites (split brain).
A site that is unused and less than an hour old merges automatically, unless its
p2p.join is approval. Otherwise both report SiteConflict, and new machines join
neither.

Run this on a master of the site to be dissolved. Its nodes move their Kubernetes
data and local volumes to a backup directory, and join the other site. This
cannot be undone.`,
		Example: "  muster site merge --into 1f0c2a9be4d7735a --dry-run",
	})
	output := cmdutil.AddOutputFlag(c)
	confirm := cmdutil.AddConfirmFlags(c)
	c.Flags().StringVar(&req.Into, "into", "", "`ID` of the site to keep")
	c.RunE = func(c *cobra.Command, _ []string) error {
		plan, err := cmdutil.Call(c, api.MergeSite, req)
		if err != nil {
			return err
		}
		if proceed, err := cmdutil.ConfirmPlan(c, confirm, *output, plan, api.WriteMerge); !proceed {
			return err
		}
		req.Confirm = true
		done, err := cmdutil.Call(c, api.MergeSite, req)
		if err != nil {
			return err
		}
		return cmdutil.Print(c, *output, done, api.WriteMerge)
	}
	return c
}
