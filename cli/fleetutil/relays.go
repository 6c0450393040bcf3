package fleetutil

import (
	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/fleet"
)

// UpdateRelayAdmins reports whether the relays' files have the directory's admins.
func UpdateRelayAdmins(c *cobra.Command, dir *fleet.Directory) bool {
	changed, err := dir.UpdateRelayAdmins()
	for _, file := range changed {
		RemindToCommit(c, "Updated the admins in %s.", file)
	}
	if err != nil {
		cmdutil.Warnf(c, "cannot update the relays' admins: %v.", err)
	}
	return err == nil
}

// SendDenials reports whether all relays have the deny list, and warns about the others.
func SendDenials(c *cobra.Command, dir *fleet.Directory) bool {
	return WarnAboutRelays(c, dir.SendDenials(c.Context()))
}

// SendSites reports whether all relays have the named sites as their files are now, and warns about the others.
func SendSites(c *cobra.Command, cfg client.Config, names ...string) bool {
	dir, err := fleet.OpenDirectory(cfg)
	if err != nil {
		cmdutil.Warnf(c, "cannot send the roster to the relays: %v.", err)
		return false
	}
	return WarnAboutRelays(c, dir.SendSites(c.Context(), names...))
}

// WarnAboutRelays prints the warnings, and reports whether there are none.
func WarnAboutRelays(c *cobra.Command, warnings []string) bool {
	for _, warning := range warnings {
		cmdutil.Warnf(c, "%s", warning)
	}
	return len(warnings) == 0
}
