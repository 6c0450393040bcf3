package fleetutil

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/fleet"
)

// RecordTargetToken records the new token of the site that --site selects, if any.
func RecordTargetToken(c *cobra.Command) error {
	if site, _ := cmdutil.Target(c); site != "" && !cmdutil.HasSites(c) {
		return RecordTokens(c, []string{site})
	}
	return nil
}

// RecordTokens records the tokens of sites after a rotation.
func RecordTokens(c *cobra.Command, names []string) error {
	if err := fetchTokens(c, names); err != nil {
		return fmt.Errorf("the token was rotated, but the fleet directory still has the old one: %w. "+
			"`muster fleet apply` records it", err)
	}
	return nil
}

func fetchTokens(c *cobra.Command, names []string) error {
	cfg, err := client.DefaultConfig()
	if err != nil {
		return err
	}
	defer SendSites(c, cfg, names...)
	dir, err := fleet.OpenDirectory(cfg)
	if err != nil || len(names) == 0 {
		return err
	}
	sites := make([]api.Site, len(names))
	for i, name := range names {
		if sites[i], err = cfg.Site(name); err != nil {
			return err
		}
	}
	desired, err := dir.StoredOrBare(sites...)
	if err == nil {
		err = dir.FetchTokens(c.Context(), fleet.Masters(cfg), desired)
	}
	if err == nil && dir.HasBase() {
		fmt.Fprintf(c.ErrOrStderr(), "Updated %s. Commit it.\n", cfg.SitesDir())
	}
	return err
}
