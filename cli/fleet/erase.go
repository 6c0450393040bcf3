package fleet

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/ssh"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/fleet"
)

// resetNode runs `muster os reset` on a node. Tests replace it.
var resetNode = func(c *cobra.Command, site, node string, flags ...string) error {
	return ssh.RunOnNode(c, site, node, append([]string{"os", "reset"}, flags...)...)
}

// erasure erases every machine of one site.
type erasure struct {
	fleet.Erasure
	command *cobra.Command
	site    string
}

// planErasure fails unless every node of the site responds, and can be erased. It changes nothing.
func planErasure(c *cobra.Command, cfg client.Config, dir *fleet.Directory, name string) (*erasure, error) {
	plan, err := dir.PlanErasure(c.Context(), cfg, name)
	if err != nil {
		return nil, err
	}
	e := &erasure{Erasure: plan, command: c, site: name}
	for _, node := range e.Nodes {
		fmt.Fprintf(c.ErrOrStderr(), "==> %s <==\n", fleet.Shorten(node))
		if err := resetNode(c, name, node, "--erase", "--dry-run"); err != nil {
			return nil, errors.Join(err, fmt.Errorf("%s cannot be erased, so no machine was. If it is lost, run "+
				"`muster --site %s node remove %[1]s` first", node, name))
		}
	}
	return e, nil
}

// run reboots no node before all have recorded the request. Until then it can be repeated, and afterwards no machine
// starts again with its data.
func (e *erasure) run() error {
	for i, node := range e.Nodes {
		if err := resetNode(e.command, e.site, node, "--erase", "--yes", "--no-reboot"); err != nil {
			return errors.Join(err, fmt.Errorf("%s has not confirmed the request. These nodes may be erased in their "+
				"next boot: %s. Repeat the command, or run `muster --site %s --node NAME os reset --cancel` for each",
				node, fleet.JoinNames(e.Nodes[:i+1]), e.site))
		}
	}
	for _, node := range e.Nodes {
		if err := resetNode(e.command, e.site, node, "--erase", "--yes"); err != nil {
			cmdutil.Warnf(e.command, "%s has not confirmed its reboot. It is erased in its next boot at the latest.", node)
		}
	}
	return cmdutil.Println(e.command, "The machines erase themselves, and can no longer report. "+
		"Each powers off when it has finished, so leave them plugged in until then.\n"+
		"An SSD may keep overwritten blocks, so also withdraw the site's secrets where they were issued.")
}
