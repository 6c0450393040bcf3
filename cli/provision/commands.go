// Package provision implements the commands that build images and install them on new machines: `muster image`,
// `muster bundle`, `muster deploy` and `muster os install`. It needs Linux.
package provision

import (
	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
)

// AddCommands adds this package's commands to root and to its command groups.
func AddCommands(root *cobra.Command) {
	root.AddCommand(newBundleCommand(), newDeployCommand(), newImageCommand())
	cmdutil.AddToGroup(root, "os", newInstallCommand())
	cmdutil.AddToGroup(root, "internal", cmdutil.AllowRunDir(newNetbootReportCommand()))
}
