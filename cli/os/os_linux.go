package os

import (
	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
)

// LinuxCommands returns the subcommands that need Linux.
func LinuxCommands() []*cobra.Command {
	local := cmdutil.AllowRunDir
	return []*cobra.Command{
		newInstallCommand(), newStatusCommand(), local(newUpgradeCommand()), local(newRollbackCommand()),
		local(newResetCommand()), newDriftCommand(), newRecoverDiskCommand(), newDataDiskCommand(),
	}
}
