// Package support implements `muster support`, which writes a support bundle.
package support

import (
	"bytes"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/client/support"
)

// NewCommand returns `muster support`.
func NewCommand() *cobra.Command {
	var out string
	var opts support.Options
	c := &cobra.Command{
		Use: "support", Args: cobra.NoArgs,
		Short: "Collect a support bundle",
		Long: `Write a zip file with diagnostics of this node or, with --site, of every reachable
node: conditions, including failed systemd units, status, nodes, events, ledger,
rollout, metrics, boot slots, memory and disk usage, the TPM's event log, and the
agent's logs from the last six hours.

The bundle contains no configuration, tokens, keys or K3s data. It does contain
node names, addresses and IDs, so review it before you publish it.

--journal adds the whole journal and K3s's log from the last six hours. They may
contain secrets, and require the role admin.`,
		Example: `  muster support
  muster --site berlin support --out berlin.zip`,
	}
	c.Flags().StringVar(&out, "out", "muster-support.zip", "`FILE` to write, or - for standard output")
	c.Flags().BoolVar(&opts.Journal, "journal", false, "add the journal and K3s's log, which may contain secrets (admins only)")
	c.RunE = func(c *cobra.Command, _ []string) error {
		site, name := cmdutil.Target(c)
		if site != "" && name == "" {
			clientConfig, err := client.DefaultConfig()
			if err != nil {
				return err
			}
			known, err := clientConfig.PinnedSite(site)
			if err != nil {
				return err
			}
			pool := clientConfig.ClientPool(site)
			defer pool.Close()
			if !clientConfig.IsFleet() { // members that are not pinned are reachable too
				if live, err := api.Call(c.Context(), pool.Client("").Masters, api.GetSite, nil); err == nil {
					known = live
				}
			}
			var machines []support.Machine
			for _, m := range known.Members {
				machines = append(machines, support.Machine{Name: m.Hostname, Client: pool.Client(m.ID)})
			}
			return writeSupport(c, out, opts, machines)
		}
		if name == "" {
			var err error
			if name, err = os.Hostname(); err != nil {
				return err
			}
		}
		return writeSupport(c, out, opts, []support.Machine{{Name: name, Client: cmdutil.Client(c)}})
	}
	return cmdutil.AllowRemote(c)
}

// writeSupport collects a support bundle from the machines, and writes it if any of them responds.
func writeSupport(c *cobra.Command, out string, opts support.Options, machines []support.Machine) error {
	var bundle bytes.Buffer
	failed, err := support.Write(c.Context(), &bundle, machines, opts)
	if err != nil {
		return err
	}
	for _, line := range failed {
		fmt.Fprintln(c.ErrOrStderr(), "warning: omitted from the support bundle:", line)
	}
	if opts.Journal {
		fmt.Fprintln(c.ErrOrStderr(), "warning: the journal and K3s's log may contain secrets; do not publish this bundle")
	}
	if out == "-" {
		_, err = c.OutOrStdout().Write(bundle.Bytes())
		return err
	}
	if err := os.WriteFile(out, bundle.Bytes(), 0o600); err != nil {
		return err
	}
	if opts.Journal {
		return cmdutil.Printf(c, "Wrote %s.\n", out)
	}
	return cmdutil.Printf(c, "Wrote %s. It contains node names and addresses; review it before you publish it.\n", out)
}
