package internal

import (
	"context"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/deploy/netboot"
)

// newNetbootReportCommand returns the command that muster-netboot.service runs on an installed machine.
func newNetbootReportCommand() *cobra.Command {
	return &cobra.Command{
		Use: "netboot-report", Args: cobra.NoArgs,
		Short: "Report first boot and join progress to the PXE server that installed this machine",
		RunE: func(c *cobra.Command, _ []string) error {
			getState := func(ctx context.Context) (s netboot.State) {
				// Without a configured hostname, wait for the one that the agent assigns.
				if name, _ := os.Hostname(); name != "localhost" {
					s.Hostname = name
				}
				if status, err := api.Call(ctx, cmdutil.Client(c), api.GetStatus, nil); err == nil {
					s.Hostname, s.Conditions = status.Hostname, status.Conditions.Blocking()
					s.Joined = status.Phase == api.PhaseRunning
				}
				return s
			}
			return netboot.Report(c.Context(), filepath.Join("/oem/muster", netboot.ReceiptFile), getState)
		},
	}
}
