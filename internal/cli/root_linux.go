package cli

import (
	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/upgrade/unlock"
)

// On Linux, some portable commands can also act on this machine.
func init() {
	imagesHere, restartHere = takeHere, Restart
	configHere.show, configHere.check = showMerged, checkSiteConfig
	diskHelper = func(dir string) (witness.Disks, error) { return unlock.OpenHelper(dir) }
}

// addLinuxCommands adds the commands that need Linux.
func addLinuxCommands(root *cobra.Command) {
	addMachineCommands(root)
	addProvisionCommands(root)
	addLabCommands(root)
}
