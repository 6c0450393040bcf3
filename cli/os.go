package cli

import "github.com/spf13/cobra"

// newOSCommand returns `muster os`. On Linux, packages machine and provision add most of its commands.
func newOSCommand() *cobra.Command {
	parent := &cobra.Command{
		Use:   "os",
		Short: "Inspect, upgrade, roll back or reset one machine's OS",
		Long: `Manage the A/B slots of one machine. To upgrade all machines of a site in a safe
order, use ` + "`muster rollout`" + `.`,
	}
	parent.AddCommand(newUnquarantineCommand())
	return parent
}
