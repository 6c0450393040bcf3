package cli

import (
	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/labcmd"
	"github.com/muster-edge/muster/cli/machine"
	"github.com/muster-edge/muster/cli/provision"
)

// On Linux, some portable commands can also act on this machine.
func init() {
	localStager, rebootLocal = machine.Stager, machine.Reboot
	localQuarantine = machine.Quarantine{}
}

// addLinuxCommands adds the commands that need Linux.
func addLinuxCommands(root *cobra.Command) {
	provision.AddCommands(root) // first, because it defines `muster deploy`
	machine.AddCommands(root)
	labcmd.AddCommands(root)
}
