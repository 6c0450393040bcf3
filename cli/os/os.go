// Package os implements `muster os`, which installs, inspects, upgrades, rolls back and resets one machine's OS.
package os

import "github.com/spf13/cobra"

// NewCommand returns `muster os`. Most of its commands are in [LinuxCommands].
func NewCommand() *cobra.Command {
	parent := &cobra.Command{
		Use:   "os",
		Short: "Inspect, upgrade, roll back or reset one machine's OS",
		Long: `Manage the A/B slots of one machine. To upgrade all machines of a site in a safe
order, use ` + "`muster rollout`" + `.`,
	}
	parent.AddCommand(newUnquarantineCommand())
	return parent
}
