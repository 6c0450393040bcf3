package cli

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/util/duration"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/fleet"
)

// resetNode runs `muster os reset` on a node. Tests replace it.
var resetNode = func(c *cobra.Command, site, node string, flags ...string) error {
	return runOnNode(c, site, node, append([]string{"os", "reset"}, flags...)...)
}

// erasure erases every machine of one site.
type erasure struct {
	command *cobra.Command
	site    string
	nodes   []string // the workers first, because they are reached through the masters
	// lastBackup is that of the application, or zero if the site reports none.
	lastBackup time.Time
}

// planErasure fails unless every node of the site responds, and can be erased. It changes nothing.
func planErasure(c *cobra.Command, cfg client.Config, dir *fleet.Directory, name string) (*erasure, error) {
	connection := cfg.MasterConnection(name)
	defer connection.Close()
	master := connection.Client()
	defer master.Close()
	live, err := api.Call(c.Context(), master, api.GetSite, nil)
	if err == nil {
		err = connection.CheckConflict(c.Context())
	}
	if err != nil {
		return nil, fmt.Errorf("%w. Nothing was erased", err)
	}
	for _, s := range dir.Sites() {
		if s.Name != name && s.ID == live.ID { // a copied site file must not erase a shop that is open
			return nil, cmdutil.RefusedError(fmt.Errorf("the machines of %s are those of %s. Nothing was erased", name, s.Name))
		}
	}
	summary, err := api.Call(c.Context(), master, api.GetSummary, nil)
	if err != nil {
		return nil, fmt.Errorf("%w. Nothing was erased", err)
	}
	e := &erasure{command: c, site: name, lastBackup: summary.Health.LastBackup}
	for _, m := range live.Members {
		if m.Master {
			e.nodes = append(e.nodes, m.Hostname)
		} else {
			e.nodes = slices.Insert(e.nodes, 0, m.Hostname)
		}
	}
	for _, node := range e.nodes {
		fmt.Fprintf(c.ErrOrStderr(), "==> %s <==\n", fleet.Shorten(node))
		if err := resetNode(c, name, node, "--erase", "--dry-run"); err != nil {
			return nil, errors.Join(err, fmt.Errorf("%s cannot be erased, so no machine was. If it is lost, run "+
				"`muster --site %s node remove %[1]s` first", node, name))
		}
	}
	return e, nil
}

// describe says what is lost.
func (e *erasure) describe() string {
	backup := "The site reports no backup of its application."
	if !e.lastBackup.IsZero() {
		age := duration.HumanDuration(max(0, time.Since(e.lastBackup)))
		backup = "The application's last backup is " + age + " old, and any newer data is lost."
	}
	return "It erases " + fleet.JoinNames(e.nodes) + ", which cannot be undone. " + backup
}

// run reboots no node before all have recorded the request. Until then it can be repeated, and afterwards no machine
// starts again with its data.
func (e *erasure) run() error {
	for i, node := range e.nodes {
		if err := resetNode(e.command, e.site, node, "--erase", "--yes", "--no-reboot"); err != nil {
			return errors.Join(err, fmt.Errorf("%s has not confirmed the request. These nodes may be erased in their "+
				"next boot: %s. Repeat the command, or run `muster --site %s --node NAME os reset --cancel` for each",
				node, fleet.JoinNames(e.nodes[:i+1]), e.site))
		}
	}
	for _, node := range e.nodes {
		if err := resetNode(e.command, e.site, node, "--erase", "--yes"); err != nil {
			warnf(e.command, "%s has not confirmed its reboot. It is erased in its next boot at the latest.", node)
		}
	}
	return cmdutil.Println(e.command, "The machines erase themselves, and can no longer report. "+
		"Each powers off when it has finished, so leave them plugged in until then.\n"+
		"An SSD may keep overwritten blocks, so also withdraw the site's secrets where they were issued.")
}
