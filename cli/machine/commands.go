// Package machine implements the commands that act on the machine they run on, such as `muster agent`
// and `muster os upgrade`. It needs Linux.
package machine

import (
	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
)

// AddCommands adds this package's commands to root and to its command groups.
func AddCommands(root *cobra.Command) {
	local := cmdutil.AllowRunDir
	root.AddCommand(local(newAgentCommand()))
	cmdutil.AddToGroup(root, "config", newStagesCommand())
	cmdutil.AddToGroup(root, "deploy", local(newJoinCommand()), local(newPairCommand()))
	cmdutil.AddToGroup(root, "os",
		newOSStatusCommand(), local(newUpgradeCommand()), local(newRollbackCommand()), local(newResetCommand()),
		newDriftCommand(), newRecoverDiskCommand(), newDataDiskCommand(),
	)
	cmdutil.AddToGroup(root, "relay", newMeshRelayCommand())
	cmdutil.AddToGroup(root, "site", local(newSiteOpenCommand()), local(newSiteCloseCommand()))
	cmdutil.AddToGroup(root, "internal",
		local(newAssessCommand()), newBackgroundCommand(), newDatasourceCommand(), newDiskCommand(), newFeaturesCommand(),
		newRescueCommand(), local(newRetryCommand()), newScreenCommand(), newStagingWorkerCommand(),
		newStopPodsCommand(), newTiebreakerCommand(), local(newWithdrawCommand()),
	)
}
