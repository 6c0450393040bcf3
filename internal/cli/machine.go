//go:build linux

package cli

import (
	"context"

	"github.com/spf13/cobra"
)

func init() {
	imagesHere, restartHere = takeHere, func(ctx context.Context) error { return restartMachine(ctx) }
	configHere.show, configHere.check = showMerged, checkSiteConfig
	onThisMachine = map[string][]func() *cobra.Command{
		"muster": {
			newAgentCommand, newRelayCommand, newDeployCommand, newInstallCommand, newJoinCommand, newPairCommand, newUpgradeCommand,
			newRollbackCommand, newResetCommand, newStateCommand, newDriftCommand, newLabCommand,
			newLabInitCommand, newVPNDeviceCommand, newThirdMemberCommand, newImageCommand, newStagesCommand, newHealthCommand, newRetryCommand,
			newBackgroundCommand, newFeaturesCommand, newWithdrawCommand, newDiskCommand,
		},
		"config":  {newConfigValidateCommand, newConfigSchemaCommand, newConfigWorkerPartCommand},
		"rollout": {newRolloutStageCommand, newRolloutPublishedCommand, newRolloutStickCommand},
		"site":    {newSiteOpenCommand, newSiteCloseCommand},
	}
}
