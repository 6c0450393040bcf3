package cli

import (
	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/internal/process"
)

// newInternalCommand returns the only hidden command. On Linux, the other packages add most of its commands.
func newInternalCommand() *cobra.Command {
	parent := &cobra.Command{
		Use: process.InternalCommand, Hidden: true,
		Short: "Commands that only Muster, its systemd units and kubectl run",
	}
	parent.AddCommand(newCredentialCommand(), newForwardCommand())
	return parent
}
