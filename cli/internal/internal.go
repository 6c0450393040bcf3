// Package internal implements `muster internal`, the hidden commands that only Muster, its systemd units and
// kubectl run.
package internal

import (
	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/internal/process"
)

// NewCommand returns the only hidden command. Most of its commands are in [LinuxCommands].
func NewCommand() *cobra.Command {
	parent := &cobra.Command{
		Use: process.InternalCommand, Hidden: true,
		Short: "Commands that only Muster, its systemd units and kubectl run",
	}
	parent.AddCommand(newCredentialCommand(), newForwardCommand())
	return parent
}
