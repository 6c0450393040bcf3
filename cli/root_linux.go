package cli

import (
	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/labcmd"
	"github.com/muster-edge/muster/cli/machine"
	"github.com/muster-edge/muster/cli/provision"
	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/upgrade/unlock"
)

// On Linux, some portable commands can also act on this machine.
func init() {
	localStager, rebootLocal = machine.Stager, machine.Reboot
	localQuarantine = machine.Quarantine{}
	diskHelper = func(dir string) (witness.DiskUnlocker, error) { return unlock.OpenHelper(dir) }
}

// addLinuxCommands adds the commands that need Linux.
func addLinuxCommands(root *cobra.Command) {
	provision.AddCommands(root) // first, because it defines `muster deploy`
	machine.AddCommands(root)
	labcmd.AddCommands(root)
}
