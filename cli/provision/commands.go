// Package provision implements the commands that build images and install them on new machines: `muster image`,
// `muster bundle`, `muster deploy` and `muster install`. It needs Linux.
package provision

import "github.com/spf13/cobra"

// AddCommands adds this package's commands to root, and to its portable command group `muster image`.
func AddCommands(root *cobra.Command) {
	root.AddCommand(newBundleCommand(), newDeployCommand(), newInstallCommand())
	for _, group := range root.Commands() {
		if group.Name() == "image" {
			group.AddCommand(newImageCheckCommand(), newImageTryCommand(), newImagePackCommand(), newImageConvertCommand(),
				newImageInspectCommand(), newInitrdCommand())
		}
	}
}
