// Package machine implements the commands that act on the machine they run on, such as `muster agent`, `muster join`
// and `muster upgrade`. It needs Linux.
package machine

import "github.com/spf13/cobra"

// AddCommands adds this package's commands to root, and to its portable command groups.
func AddCommands(root *cobra.Command) {
	root.AddCommand(
		newAgentCommand(), newRelayCommand(), newVPNDeviceCommand(), newTiebreakerCommand(), newJoinCommand(),
		newWithdrawCommand(), newPairCommand(), newUpgradeCommand(), newRollbackCommand(), newResetCommand(),
		newStateCommand(), newDriftCommand(), newStagesCommand(), newHealthCommand(), newRetryCommand(),
		newBackgroundCommand(), newFeaturesCommand(), newDiskCommand(), newStagingWorkerCommand(),
	)
	for _, group := range root.Commands() {
		switch group.Name() {
		case "config":
			group.AddCommand(newConfigValidateCommand(), newConfigSchemaCommand(), newConfigWorkerPartCommand())
		case "site":
			group.AddCommand(newSiteOpenCommand(), newSiteCloseCommand())
		}
	}
}
