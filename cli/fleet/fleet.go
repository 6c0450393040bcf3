// Package fleet implements `muster fleet`, which lists many sites and manages them from one directory.
package fleet

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/fleetutil"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/internal/connlimit"
)

const (
	// maxFullTable is the number of sites above which the table omits the quiet ones.
	maxFullTable = 30
	// metricsMinAge is [fleet.Monitor.MinAge] for the fleet's metrics.
	metricsMinAge = 5 * time.Minute
	maxScrapers   = 16
)

// NewCommand returns `muster fleet`.
func NewCommand() *cobra.Command {
	c := listSitesCommand(&cobra.Command{
		Use: "fleet", SuggestFor: []string{"sites"},
		Short: "List all sites, and manage them from one directory",
		Long: `List the sites of the fleet directory, problems first. That is $` + client.SitesEnv + `, or else the
one from ` + "`muster fleet init`" + `. Without one, list the sites that this machine has logged in
to. Whoever can write to the directory is root on every site.

To open a site, use init once, and then add, cloud-config, accept and apply.

A selector is "all", a list of names with optional wildcards, or a Kubernetes
label selector. Commands that list --sites in their help accept one too.

If something goes wrong, start with the --help of:
  muster node revoke          # a machine was stolen
  muster fleet cloud-config   # a machine has died, or all machines of a site
  muster relay install        # a relay's server is lost
  muster fleet apply          # a secret must change now
  muster fleet remove         # a site has closed`,
		Example: `  muster fleet
  muster fleet --sites 'region=de,ring!=0' --search DiskFull
  muster fleet --listen 127.0.0.1:4852     # serve /metrics for all sites
  muster --sites 'shop-00*' rollout status`,
	})
	c.AddCommand(
		listSitesCommand(&cobra.Command{Use: "list", Short: "List all sites, problems first"}),
		newAddCommand(), newAcceptCommand(), newDiffCommand(), newApplyCommand(),
		newInitCommand(), newCloudConfigCommand(), newRenameCommand(), newRemoveCommand(),
	)
	return c
}

// listSitesCommand makes c print the fleet's sites.
func listSitesCommand(c *cobra.Command) *cobra.Command {
	c.Args = cobra.NoArgs
	output := cmdutil.AddOutputFlag(c, cmdutil.FormatWide)
	selector := c.Flags().String(cmdutil.SitesFlag, fleet.All, "`SELECTOR` of the sites to list")
	search := c.Flags().String("search", "", "list only the sites whose row contains these `WORDS`")
	all := c.Flags().Bool("all", false, "also list the healthy sites of a large fleet")
	cached := c.Flags().Bool("cached", false, "print the last known state without calling any site")
	listen := c.Flags().String("listen", "", "serve Prometheus metrics at `HOST:PORT`, without authentication")
	c.RunE = func(c *cobra.Command, _ []string) error {
		cfg, sites, err := fleetutil.SelectSites(*selector)
		if err != nil {
			return err
		}
		table := fleet.OpenTable(cfg)
		if *listen != "" {
			return serveMetrics(c, &fleet.Monitor{Table: table, Selector: *selector, MinAge: metricsMinAge}, *listen)
		}
		if !*cached {
			if err := table.Refresh(c.Context(), sites, fleet.RefreshOptions{Progress: fleetutil.SiteProgress(c)}); err != nil {
				return cmdutil.WrapInterrupted(err, "nothing was changed")
			}
			fmt.Fprint(c.ErrOrStderr(), table.StrayWarning())
		}
		if dir, err := fleet.OpenDirectory(cfg); err == nil && !*cached { // the table does not depend on the other files
			fleetutil.WarnAboutRelays(c, dir.CompareRoster(c.Context()))
		}
		rows := fleet.Search(table.Rows(sites), *search)
		fleet.Sort(rows)
		return cmdutil.Print(c, *output, rows, func(w io.Writer, rows []fleet.Row) error {
			return writeSites(w, rows, *all || *search != "", *output == cmdutil.FormatWide)
		})
	}
	return c
}

func writeSites(w io.Writer, rows []fleet.Row, all, wide bool) error {
	shown, counts := rows, []string{}
	if !all && len(rows) > maxFullTable {
		shown = slices.DeleteFunc(slices.Clone(rows), fleet.Row.IsQuiet)
	}
	for _, count := range fleet.Count(rows) {
		counts = append(counts, fmt.Sprintf(", %d %s", count.Sites, count.State))
	}
	footer := fmt.Sprintf("\nSites: %d in total%s.", len(rows), strings.Join(counts, ""))
	if hidden := len(rows) - len(shown); hidden > 0 {
		footer += fmt.Sprintf(" --all lists %d more.", hidden)
	}
	if err := fleet.WriteRows(w, shown, wide); err != nil {
		return err
	}
	_, err := fmt.Fprintln(w, footer)
	return err
}

func serveMetrics(c *cobra.Command, monitor *fleet.Monitor, address string) error {
	listener, err := connlimit.New(maxScrapers, nil).Listen(c.Context(), "tcp", address)
	if err != nil {
		return fmt.Errorf("serve metrics: %w", err)
	}
	fmt.Fprintf(c.ErrOrStderr(), "Serving http://%s/metrics. Press Ctrl-C to stop.\n", listener.Addr())
	return monitor.ServeMetrics(c.Context(), listener)
}
