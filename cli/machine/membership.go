package machine

import (
	"fmt"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/deploy/hostos"
	"github.com/muster-edge/muster/node"
	"github.com/muster-edge/muster/roles"
)

// HasLeft reports whether this machine has left its site. It returns false if the agent does not respond.
func HasLeft(c *cobra.Command) bool {
	change, err := cmdutil.RunChange(c, api.ChangeRequest{Action: roles.RequestLeave}, PlanTimeout)
	return err == nil && change.State == api.ChangeDone
}

// ResetSiteState removes all node state except the configuration.
func ResetSiteState(c *cobra.Command) error {
	log, err := cmdutil.NewLogger("text", "warn")
	if err != nil {
		return err
	}
	downloads := filepath.Base(node.K3sDir(node.DefaultStateDir))
	backupDir, err := hostos.Reset(c.Context(), cmdutil.RunDir(c), node.DefaultStateDir, downloads, log)
	if backupDir != "" {
		fmt.Fprintf(c.ErrOrStderr(), "local volumes were moved to %s\n", backupDir)
	}
	return err
}

// PlanTimeout is how long the agent has to plan a membership change.
const PlanTimeout = 5 * time.Second
