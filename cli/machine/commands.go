// Package machine implements the commands that act on the machine they run on, such as `muster agent`, `muster join`
// and `muster upgrade`. It needs Linux.
package machine

import (
	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
)

// AddCommands adds this package's commands to root, and to its portable command groups.
func AddCommands(root *cobra.Command) {
	root.AddCommand(
		newMeshRelayCommand(), newVPNDeviceCommand(), newTiebreakerCommand(), newStateCommand(), newDriftCommand(),
		newStagesCommand(), newBackgroundCommand(), newFeaturesCommand(), newDiskCommand(), newStagingWorkerCommand(),
		newRescueCommand(),
	)
	for _, c := range []*cobra.Command{
		newAgentCommand(), newJoinCommand(), newWithdrawCommand(), newPairCommand(), newUpgradeCommand(),
		newRollbackCommand(), newResetCommand(), newAssessCommand(), newRetryCommand(),
	} {
		root.AddCommand(cmdutil.AllowRunDir(c))
	}
	for _, group := range root.Commands() {
		switch group.Name() {
		case "config":
			group.AddCommand(cmdutil.AllowRunDir(newConfigValidateCommand()), newConfigSchemaCommand())
		case "site":
			group.AddCommand(cmdutil.AllowRunDir(newSiteOpenCommand()), cmdutil.AllowRunDir(newSiteCloseCommand()))
		}
	}
}
