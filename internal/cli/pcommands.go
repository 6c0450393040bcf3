package cli

import "github.com/spf13/cobra"

// AddCommands adds this package's commands to root.
func addProvisionCommands(root *cobra.Command) {
	root.AddCommand(newDeployCommand(), newInstallCommand(), newImageCommand())
}
