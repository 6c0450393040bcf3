// Package ui implements `muster ui`, which opens the web UI of a site or a fleet.
package ui

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/fleetutil"
	"github.com/muster-edge/muster/cli/webui"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/fleet"
)

// NewCommand returns `muster ui`.
func NewCommand() *cobra.Command {
	c := cmdutil.AllowRemote(&cobra.Command{
		Use: "ui", Args: cobra.NoArgs,
		Short: "Open the web UI",
		Long: `Open the web UI, which shows the site's health, nodes and rollouts. It is served
on localhost while this command runs. The printed link works for one browser.

On a machine that has site files and runs no agent, the first page lists all sites.`,
		Example: `  muster ui
  muster --site berlin ui
  muster --sites region=de ui`,
	})
	noBrowser := cmdutil.AddNoBrowserFlag(c)
	selector := c.Flags().String(cmdutil.SitesFlag, fleet.All, "`SELECTOR` of the sites to list")
	c.RunE = func(c *cobra.Command, _ []string) error {
		name, node := cmdutil.Target(c)
		if cmdutil.HasSites(c) && slices.ContainsFunc(cmdutil.TargetFlags, c.Flags().Changed) {
			return cmdutil.ErrSitesWithTarget
		}
		if cmdutil.HasSites(c) || (name == "" && isLaptop(c)) {
			return runFleetUI(c, *selector, !*noBrowser)
		}
		if name == "" {
			return webui.Run(c.Context(), func(_ context.Context, id string) (*api.Client, error) {
				if id != "" {
					return nil, errors.New("the local web UI cannot reach other nodes; use `muster --site NAME ui`")
				}
				return cmdutil.Client(c), nil
			}, !*noBrowser, c.OutOrStdout())
		}
		clientConfig, err := client.DefaultConfig()
		if err != nil {
			return err
		}
		pool := clientConfig.ClientPool(name)
		defer pool.Close()
		return webui.Run(c.Context(), func(_ context.Context, id string) (*api.Client, error) {
			return pool.Client(cmp.Or(id, node)), nil
		}, !*noBrowser, c.OutOrStdout())
	}
	return c
}

// isLaptop reports whether this machine has site files and no agent.
func isLaptop(c *cobra.Command) bool {
	_, err := os.Stat(filepath.Join(cmdutil.RunDir(c), api.SocketName))
	cfg, _ := client.DefaultConfig() // without a home directory, there are no site files
	return errors.Is(err, fs.ErrNotExist) && !c.Flags().Changed(cmdutil.RunDirFlag) && len(cfg.Sites()) > 0
}

// uiMinAge is [fleet.Monitor.MinAge] for the fleet page.
const uiMinAge = 30 * time.Second

// monitoredFleet implements [webui.Fleet].
type monitoredFleet struct {
	*fleet.Monitor
	ctx     context.Context
	config  client.Config
	running sync.WaitGroup
}

func (f *monitoredFleet) Site(name string) webui.ClientFunc {
	pool := f.config.ClientPool(name)
	f.running.Go(func() {
		<-f.ctx.Done()
		pool.Close()
	})
	return func(_ context.Context, id string) (*api.Client, error) { return pool.Client(id), nil }
}

func runFleetUI(c *cobra.Command, selector string, browser bool) error {
	cfg, _, err := fleetutil.SelectSites(selector)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(c.Context())) // the pools close after the server
	monitor := &fleet.Monitor{Table: fleet.OpenTable(cfg), Selector: selector, MinAge: uiMinAge}
	sites := &monitoredFleet{Monitor: monitor, ctx: ctx, config: cfg}
	defer sites.running.Wait()
	defer cancel()
	sites.running.Go(func() { monitor.Run(ctx) })
	server, err := webui.ListenFleet(sites)
	if err != nil {
		return err
	}
	return server.Run(c.Context(), browser, c.OutOrStdout())
}
