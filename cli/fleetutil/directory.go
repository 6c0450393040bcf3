// Package fleetutil holds what commands share to keep the fleet directory and its relays up to date, and to tell the
// user about it.
package fleetutil

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/fleet"
)

// SelectSites returns this user's configuration, and the sites in it that selector selects.
func SelectSites(selector string) (client.Config, []api.Site, error) {
	cfg, err := client.DefaultConfig()
	if err != nil {
		return cfg, nil, err
	}
	sites, err := fleet.Select(cfg, selector)
	return cfg, sites, err
}

// SiteProgress returns a progress function that shows a counter on a terminal.
func SiteProgress(c *cobra.Command) func(done, total int) {
	if !cmdutil.IsTerminal(c.ErrOrStderr()) {
		return nil
	}
	return func(done, total int) {
		line := fmt.Sprintf("Checked %d of %d sites", done, total)
		if done == total {
			line = strings.Repeat(" ", len(line))
		}
		fmt.Fprint(c.ErrOrStderr(), line, "\r")
	}
}

// CommitFlag makes `muster fleet apply` commit the directory.
const CommitFlag = "commit"

// RemindToCommit prints a sentence about a change to the fleet directory.
func RemindToCommit(c *cobra.Command, format string, args ...any) {
	if !c.Flags().Changed(CommitFlag) {
		format += " Commit it."
	}
	fmt.Fprintf(c.ErrOrStderr(), format+"\n", args...)
}

// OpenDirectory opens the fleet directory of this user's configuration.
func OpenDirectory() (client.Config, *fleet.Directory, error) {
	cfg, err := client.DefaultConfig()
	if err != nil {
		return cfg, nil, err
	}
	dir, err := fleet.OpenDirectory(cfg)
	return cfg, dir, err
}
