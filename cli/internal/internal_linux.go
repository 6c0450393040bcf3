package internal

import (
	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/machine"
)

// LinuxCommands returns the subcommands that need Linux.
func LinuxCommands() []*cobra.Command {
	local := cmdutil.AllowRunDir
	return []*cobra.Command{
		local(newAssessCommand()), machine.NewBackgroundCommand(), newDatasourceCommand(), newDiskCommand(),
		newFeaturesCommand(), local(newNetbootReportCommand()), newRescueCommand(), local(newRetryCommand()),
		newScreenCommand(), newStagingWorkerCommand(), newStopPodsCommand(), newTiebreakerCommand(),
		local(newWithdrawCommand()),
	}
}
