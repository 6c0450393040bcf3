package cli

import "github.com/spf13/cobra"

// AddCommands adds this package's commands to root, and to its portable command groups.
func addMachineCommands(root *cobra.Command) {
	root.AddCommand(
		newAgentCommand(), newRelayCommand(), newVPNDeviceCommand(), newThirdMemberCommand(), newJoinCommand(),
		newWithdrawCommand(), newPairCommand(), newUpgradeCommand(), newRollbackCommand(), newResetCommand(),
		newStateCommand(), newDriftCommand(), newStagesCommand(), newHealthCommand(), newRetryCommand(),
		newBackgroundCommand(), newFeaturesCommand(), newDiskCommand(),
	)
	for _, group := range root.Commands() {
		switch group.Name() {
		case "config":
			group.AddCommand(newConfigValidateCommand(), newConfigSchemaCommand(), newConfigWorkerPartCommand())
		case "rollout":
			group.AddCommand(newRolloutStageCommand(), newRolloutPublishedCommand(), newRolloutStickCommand())
		case "site":
			group.AddCommand(newSiteOpenCommand(), newSiteCloseCommand())
		}
	}
}
